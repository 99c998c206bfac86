# GET http://a.example/ => app/a-older/0 forwards a.example/
# POST http://a.example/shop.Cart/Add => app/a-older/1 forwards a.example/shop.Cart/Add
# POST http://a.example/shop.Cart/Add Content-Type:application/grpc => app/grpc:a-newer/0 forwards a.example/shop.Cart/Add
# GET http://b.example/ => app/b-newer/0 forwards b.example/
# GET http://b.example/users/List => app/b-newer/0 forwards b.example/users/List
# POST http://b.example/shop.Stock/Get Content-Type:application/grpc+proto => app/grpc:b-older/0 forwards b.example/shop.Stock/Get
# POST http://b.example/shop.Stock/List Content-Type:application/grpc-web => app/grpc:b-older/1 forwards b.example/shop.Stock/List
# OPTIONS http://b.example/shop.Cart/Add => app/grpc:b-older/2 forwards b.example/shop.Cart/Add
# GET http://c.example/healthz => app/grpc:alone/0 forwards c.example/healthz
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: pyserve
  allowedListeners: {namespaces: {from: All}}
  listeners: [{name: http, protocol: HTTP, port: 80, allowedRoutes: {namespaces: {from: All}}}]
---
kind: Service
metadata: {name: web}
spec: {ports: [{name: http, port: 80}]}
---
kind: HTTPRoute
metadata: {name: a-older}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["a.example"]
  rules:
    - {backendRefs: [{name: web, port: 80}]}
    - {matches: [{method: POST}], backendRefs: [{name: web, port: 80}]}
---
kind: GRPCRoute
metadata: {name: a-newer}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["a.example"]
  rules:
    - {backendRefs: [{name: web, port: 80}]}
---
kind: GRPCRoute
metadata: {name: b-older}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["b.example"]
  rules:
    - {backendRefs: [{name: web, port: 80}]}
    - {matches: [{method: {method: List}}], backendRefs: [{name: web, port: 80}]}
    - {matches: [{method: {service: shop.Cart}}], backendRefs: [{name: web, port: 80}]}
---
kind: HTTPRoute
metadata: {name: b-newer}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["b.example"]
  rules:
    - {backendRefs: [{name: web, port: 80}]}
---
kind: GRPCRoute
metadata: {name: alone}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["c.example"]
  rules:
    - {backendRefs: [{name: web, port: 80}]}
