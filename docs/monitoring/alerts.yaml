# Alerts for a PyServe cluster: load this file by rule_files in prometheus.yml. docs/guides/monitoring.md has more on each alert.
#
# If one Prometheus scrapes several clusters, give their targets a label "cluster". The rules keep the clusters apart by it.
groups:
  - name: pyserve
    rules:
      # A node that is gone has no series. So the rule compares with the nodes of the last day.
      - alert: PyServeNoNodeServes
        expr: |
          count by (cluster) (max_over_time(pyserve_revision[1d]) > 0)
            unless on (cluster) (pyserve_revision > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No node serves requests, or Prometheus reaches none.
          runbook: Run `pyservectl status`. If it fails, look at the log of a node (`journalctl -u pyserve-node`) and start the nodes again.

      # Failures that clients cause do not count, nor do 5xx responses of the backends themselves.
      - alert: PyServeRequestsFail
        expr: |
          sum by (cluster, route) (rate(pyserve_request_failures_total{class!="client"}[5m]))
            / sum by (cluster, route) (rate(pyserve_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests of route {{ $labels.route }} fail."
          runbook: Take the request ID from an error response or the access log, and run `pyservectl why ID`.

      - alert: PyServeRouteDown
        expr: max by (cluster, route) (pyserve_backend_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No backend of route {{ $labels.route }} is healthy.
          runbook: Run `pyservectl get backends` for the reasons, and start the backends again.

      - alert: PyServeBackendDown
        expr: max by (cluster, backend) (pyserve_backend_up) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: No node finds backend {{ $labels.backend }} healthy.
          runbook: Run `pyservectl why {{ $labels.backend }}`. If an operator has drained the backend, silence this alert.

      # Before the first apply there is nothing to serve.
      - alert: PyServeNotConverged
        expr: count by (cluster) (pyserve_control_converged == 0 and pyserve_control_revision > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Some nodes do not serve the active revision.
          runbook: Run `pyservectl status`. It names the nodes and the reasons.

      - alert: PyServeNoLeader
        expr: |
          count by (cluster) (last_over_time(pyserve_control_leads[1d]))
            unless on (cluster) (pyserve_control_leads == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No control leads. Nodes go on serving, but nothing can be changed.
          runbook: Run `pyservectl get controls`, and start the controls that do not respond. Most of them must be up.

      - alert: PyServeQuorumAtRisk
        expr: pyserve_control_problems{kind="quorum_at_risk"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: One more failed control node would end the quorum.
          runbook: Run `pyservectl status`. Repair the control node that it names, or remove it with `pyservectl control remove`.

      - alert: PyServeControlDisk
        expr: pyserve_control_disk_writable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Control {{ $labels.instance }} cannot write to its disk.
          runbook: Free space on the disk of its --data-dir. Control needs no restart.

      # A file is overdue in its last 21 days or the last quarter of its lifetime, whichever is shorter. Nodes before 0.5.0
      # report no lifetime. ACME certificates that are valid for a few days are always close to expiry, but never five days old.
      - alert: PyServeCertificateExpires
        expr: |
          min by (cluster, name) (
            pyserve_certificate_expiry_timestamp_seconds{source="file"} - time() < clamp_max(pyserve_certificate_lifetime_seconds / 4, 21 * 86400)
            or
            pyserve_certificate_expiry_timestamp_seconds{source="file"} - time() < 14 * 86400 unless pyserve_certificate_lifetime_seconds
          )
          or
          min by (cluster, name) (pyserve_certificate_expiry_timestamp_seconds{source!="file"}) - time() < 10 * 86400
            and min by (cluster, name) (pyserve_certificate_expiry_timestamp_seconds{source!="file"})
              == min by (cluster, name) (pyserve_certificate_expiry_timestamp_seconds{source!="file"} offset 5d)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The certificate for {{ $labels.name }} expires in {{ $value | humanizeDuration }}.
          runbook: Run `pyservectl get certificates`. Replace a certificate from a file and apply the config again; for others it shows why the renewal fails.

      - alert: PyServeHostsURLFails
        expr: pyserve_control_problems{kind="hosts_url_failing"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The list of customer domains cannot be fetched, so new names get no certificate.
          runbook: Run `pyservectl status`, which shows the cause. Repair the server of ssl.acme.hosts_url, or its credentials.

      - alert: PyServeNodeFull
        expr: pyserve_client_connections_free < 0.1 * pyserve_client_connections_limit
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} can take only {{ $value }} more client connections.
          runbook: Raise the node's limit of open files (LimitNOFILE, ulimit -n), or add nodes.

      - alert: PyServeMemoryBudget
        expr: rate(pyserve_memory_denied_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} lacks memory for {{ $labels.use }}.
          runbook: Look for stalled backends or clients with `pyservectl top`. Raise the node's memory limit or --max-memory, or add nodes.
