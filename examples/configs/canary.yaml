# A new version of the application gets 5 % of the requests. A harmful change of this file is refused, or is
# rolled back.
server:
  port: 8080
  rollout: {strategy: safe}
  defaults: {preserve_host: true}
  reverse_proxy:
    - name: app
      split:
        - {weight: 95, backends: [10.0.1.1:8000, 10.0.1.2:8000]}
        - {weight: 5, backends: [10.0.2.1:8000]}
      health_check: {type: http, path: /healthz}
    - name: testers # always get the new version
      headers: {X-Canary: "1"}
      backends: [10.0.2.1:8000]
