# Tests of alerts.yaml: promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: a healthy cluster
    interval: 1m
    input_series:
      - {series: 'pyserve_revision{instance="n1"}', values: "7x60"}
      - {series: 'pyserve_revision{instance="n2"}', values: "7x20 stale"}
      - {series: 'pyserve_control_leads{instance="c1"}', values: "1x30 0x30"}
      - {series: 'pyserve_control_leads{instance="c2"}', values: "0x30 1x30"}
      - {series: 'pyserve_control_disk_writable{instance="c1"}', values: "1x60"}
      - {series: 'pyserve_control_revision{instance="c1"}', values: "7x60"}
      # An apply takes a few minutes.
      - {series: 'pyserve_control_converged{instance="c1"}', values: "1x20 0x10 1x30"}
      # One node cannot reach the backend.
      - {series: 'pyserve_backend_up{instance="n1", route="/", backend="10.0.0.1:80"}', values: "1x60"}
      - {series: 'pyserve_backend_up{instance="n2", route="/", backend="10.0.0.1:80"}', values: "0x60"}
      # Clients that disconnect, and a single failure while there are few requests.
      - {series: 'pyserve_requests_total{instance="n1", route="/", code_class="2xx"}', values: "0+2x60"}
      - {series: 'pyserve_request_failures_total{instance="n1", route="/", class="client"}', values: "0+1x60"}
      - {series: 'pyserve_request_failures_total{instance="n1", route="/", class="upstream_before_bytes"}', values: "0x30 1x30"}
      - {series: 'pyserve_client_connections_limit{instance="n1"}', values: "384x60"}
      - {series: 'pyserve_client_connections_free{instance="n1"}', values: "200x60"}
      - {series: 'pyserve_certificate_expiry_timestamp_seconds{instance="n1", name="a.example", source="file"}', values: "1728000x60"}
    promql_expr_test:
      - {expr: 'sum_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h}

  - name: a new cluster before its first apply
    interval: 1m
    input_series:
      - {series: 'pyserve_revision{instance="n1"}', values: "0x60"}
      - {series: 'pyserve_control_leads{instance="c1"}', values: "1x60"}
      - {series: 'pyserve_control_revision{instance="c1"}', values: "0x60"}
      - {series: 'pyserve_control_converged{instance="c1"}', values: "0x60"}
    promql_expr_test:
      - {expr: 'sum_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h}

  - name: all nodes and controls of one of two clusters are gone
    interval: 1m
    input_series:
      - {series: 'pyserve_revision{cluster="a", instance="n1"}', values: "7x60"}
      - {series: 'pyserve_revision{cluster="b", instance="n2"}', values: "7x10 stale"}
      - {series: 'pyserve_control_leads{cluster="a", instance="c1"}', values: "1x60"}
      - {series: 'pyserve_control_leads{cluster="b", instance="c2"}', values: "1x10 stale"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="PyServeNoNodeServes", alertstate="firing", cluster="b", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PyServeNoLeader", alertstate="firing", cluster="b", severity="critical"}', value: 1}

  - name: most controls are down
    interval: 1m
    input_series:
      - {series: 'pyserve_control_leads{instance="c1"}', values: "1x10 stale"}
      - {series: 'pyserve_control_leads{instance="c2"}', values: "0x60"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="PyServeNoLeader", alertstate="firing", severity="critical"}', value: 1}

  - name: one request in ten fails
    interval: 1m
    input_series:
      - {series: 'pyserve_requests_total{instance="n1", route="/", code_class="2xx"}', values: "0+90x60"}
      - {series: 'pyserve_requests_total{instance="n1", route="/", code_class="5xx"}', values: "0+10x60"}
      - {series: 'pyserve_request_failures_total{instance="n1", route="/", class="upstream_before_bytes"}', values: "0+10x60"}
      - {series: 'pyserve_requests_total{instance="n1", route="/other", code_class="2xx"}', values: "0+90x60"}
    alert_rule_test:
      - alertname: PyServeRequestsFail
        eval_time: 20m
        exp_alerts:
          - exp_labels: {route: /, severity: critical}
            exp_annotations:
              summary: 10% of the requests of route / fail.
              runbook: Take the request ID from an error response or the access log, and run `pyservectl why ID`.

  - name: backends are down
    interval: 1m
    input_series:
      - {series: 'pyserve_backend_up{instance="n1", route="/", backend="10.0.0.1:80"}', values: "1x60"}
      - {series: 'pyserve_backend_up{instance="n1", route="/", backend="10.0.0.2:80"}', values: "0x60"}
      - {series: 'pyserve_backend_up{instance="n2", route="/", backend="10.0.0.2:80"}', values: "0x60"}
      - {series: 'pyserve_backend_up{instance="n1", route="/shop", backend="10.0.0.3:80"}', values: "1x15 0x45"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="PyServeBackendDown", alertstate="firing", backend="10.0.0.2:80", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PyServeRouteDown", alertstate="firing", route="/shop", severity="critical"}', value: 1}

  - name: a node refuses the revision, and another control leads meanwhile
    interval: 1m
    input_series:
      - {series: 'pyserve_control_revision{instance="c1"}', values: "7x60"}
      - {series: 'pyserve_control_revision{instance="c2"}', values: "7x60"}
      - {series: 'pyserve_control_converged{instance="c1"}', values: "0x10 stale"}
      - {series: 'pyserve_control_converged{instance="c2"}', values: "_x10 0x50"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 14m}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="PyServeNotConverged", alertstate="firing", severity="warning"}', value: 1}

  - name: a lost control node, and one that restarts
    interval: 1m
    input_series:
      - {series: 'pyserve_control_problems{instance="c1", kind="quorum_at_risk", severity="warning"}', values: "1x60"}
      - {series: 'pyserve_control_problems{instance="d1", kind="quorum_at_risk", severity="warning"}', values: "0x17 1x40"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="PyServeQuorumAtRisk", alertstate="firing", instance="c1", kind="quorum_at_risk", severity="warning"}', value: 1}

  - name: a full disk and a full node
    interval: 1m
    input_series:
      - {series: 'pyserve_control_disk_writable{instance="c1"}', values: "0x60"}
      - {series: 'pyserve_client_connections_limit{instance="n1"}', values: "384x60"}
      - {series: 'pyserve_client_connections_free{instance="n1"}', values: "30x60"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="PyServeControlDisk", alertstate="firing", instance="c1", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PyServeNodeFull", alertstate="firing", instance="n1", severity="warning"}', value: 1}

  - name: a lasting lack of memory, and a short one
    interval: 1m
    input_series:
      - {series: 'pyserve_memory_denied_total{instance="n1", use="encoders"}', values: "0+5x60"}
      - {series: 'pyserve_memory_denied_total{instance="n1", use="windows"}', values: "0x15 900x45"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="PyServeMemoryBudget", alertstate="firing", instance="n1", severity="warning", use="encoders"}', value: 1}

  - name: the list of customer domains fails
    interval: 1m
    input_series:
      - {series: 'pyserve_control_problems{instance="c1", kind="hosts_url_failing", severity="warning"}', values: "1x60"}
    promql_expr_test:
      - expr: count(ALERTS{alertname="PyServeHostsURLFails", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: "{}", value: 1}]
