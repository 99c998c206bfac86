# Several APIs on one host, behind a load balancer in 10.0.0.0/24 that terminates TLS.
server:
  port: 8080
  rollout: {strategy: safe}
  trusted_proxies: [10.0.0.0/24]
  defaults:
    preserve_host: true
    auth:
      jwt:
        jwks_url: https://login.example.com/.well-known/jwks.json
        issuer: https://login.example.com/
        audience: api.example.com
    cors: {origins: ["https://www.example.com"], headers: [Authorization, Content-Type]}
    rate_limit: {requests: 100, per: 1s, burst: 50, key: client_ip}
    retries: {attempts: 2, on: [connect_failure, 503]}
  reverse_proxy:
    - name: users # /users/42 is forwarded as /42
      path: /users
      backends: [10.0.1.1:3000, 10.0.1.2:3000]
      health_check: {type: http, path: /healthz}
    - name: cart # a gRPC service, which browsers call by gRPC-Web
      path: /shop.Cart
      backends: [cart.internal:9000]
      grpc_web: true
    - name: ping
      path: /ping
      auth: off
      respond: {status: 200, body: pong}
