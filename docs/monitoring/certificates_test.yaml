# Tests of PyServeCertificateExpires in alerts.yaml, which take five days: promtool test rules certificates_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1h

tests:
  # The test begins at the time 0, so an expiry of 1036800 is after 12 days.
  - name: certificates from a file, from an authority, and one that is renewed every four days
    interval: 2m
    input_series:
      - {series: 'pyserve_certificate_expiry_timestamp_seconds{instance="n1", name="file.example", source="file"}', values: "1036800x3700"}
      - {series: 'pyserve_certificate_expiry_timestamp_seconds{instance="n1", name="acme.example", source="acme"}', values: "1036800x3700"}
      - {series: 'pyserve_certificate_expiry_timestamp_seconds{instance="n1", name="nas.lan", source="local"}', values: "1036800x3700"}
      - {series: 'pyserve_certificate_expiry_timestamp_seconds{instance="n1", name="short.example", source="acme"}', values: "518400x2880 864000x820"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1h
        exp_samples:
          - {labels: 'ALERTS{alertname="PyServeCertificateExpires", alertstate="firing", name="file.example", severity="warning"}', value: 1}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 121h
        exp_samples:
          - {labels: 'ALERTS{alertname="PyServeCertificateExpires", alertstate="firing", name="file.example", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PyServeCertificateExpires", alertstate="firing", name="acme.example", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PyServeCertificateExpires", alertstate="firing", name="nas.lan", severity="warning"}', value: 1}

  - name: files with the remaining and total days in their names
    interval: 2m
    input_series:
      - {series: 'pyserve_certificate_expiry_timestamp_seconds{instance="n1", name="5-of-6.example", source="file"}', values: "432000x60"}
      - {series: 'pyserve_certificate_lifetime_seconds{instance="n1", name="5-of-6.example", source="file"}', values: "518400x60"}
      - {series: 'pyserve_certificate_expiry_timestamp_seconds{instance="n1", name="1-of-6.example", source="file"}', values: "86400x60"}
      - {series: 'pyserve_certificate_lifetime_seconds{instance="n1", name="1-of-6.example", source="file"}', values: "518400x60"}
      - {series: 'pyserve_certificate_expiry_timestamp_seconds{instance="n1", name="20-of-365.example", source="file"}', values: "1728000x60"}
      - {series: 'pyserve_certificate_lifetime_seconds{instance="n1", name="20-of-365.example", source="file"}', values: "31536000x60"}
      - {series: 'pyserve_certificate_expiry_timestamp_seconds{instance="n1", name="22-of-365.example", source="file"}', values: "1900800x60"}
      - {series: 'pyserve_certificate_lifetime_seconds{instance="n1", name="22-of-365.example", source="file"}', values: "31536000x60"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1h
        exp_samples:
          - {labels: 'ALERTS{alertname="PyServeCertificateExpires", alertstate="firing", name="1-of-6.example", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PyServeCertificateExpires", alertstate="firing", name="20-of-365.example", severity="warning"}', value: 1}
