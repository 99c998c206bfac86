# Every kind of option that 0.1.0 has.
server:
  host: 127.0.0.1
  port: 8080
  proxy_protocol: true
  trusted_proxies: [10.0.0.0/8]
  reverse_proxy:
    - {path: /, host: 10.0.0.1, port: 80}
    - path: /shop
      hosts: [shop.example.com, "*.shop.example.com"]
      backends: [{host: 10.0.0.2, port: 8000, weight: 3}, {host: 10.0.0.3, port: 443, ssl: true}]
      tls: {server_name: shop.internal}
      strip_path: false
      timeouts: {connect: 2s, response_header: 30s, idle: 10s, request: 60s, websocket_idle: 2h}
      rate_limit: {requests: 100, per: 1s, burst: 50, key: "header:X-User", scope: cluster}
      max_body_bytes: 1000000
      request_headers: {set: {X-Path: "{path}"}, add: {X-Seen: "1"}, remove: [Cookie]}
      response_headers: {remove: [Server]}
      retries: {attempts: 2, on: [connect_failure, 503], per_try_timeout: 5s, budget_percent: 10}
      sticky: {cookie: shop, ttl: 1h}
      health_check: {type: http, path: /healthz, interval: 5s, expected_status: "200-299,404", expected_body: ok}
      load_balancing: {policy: least_request}
      slow_start: 30s
      outlier_detection: {consecutive_failures: 5, max_ejection_percent: 30, panic_percent: 50}
      circuit_breaker: {max_requests: 100, max_pending: 10}
    - path: /split
      split: [{weight: 95, backends: [{host: a, port: 1}]}, {weight: 5, backends: [{host: b, port: 1}]}]
    - {path: /hash, host: c, port: 80, load_balancing: {policy: ring_hash, hash: {on: cookie, name: user}}}
    - {path: "^/user/(?P<id>[0-9]+)$", match: regex, host: d, port: 80}
    - {path: /old, redirect: {to: "https://example.com{path}", status: 301}}
    - {path: /ok, match: exact, respond: {status: 200, body: "ok"}}
