# GET http://a.example/ => app/a-older/0 forwards a.example/
# POST http://a.example/shop.Cart/Add => app/a-older/1 forwards a.example/shop.Cart/Add
# POST http://a.example/shop.Cart/Add Content-Type:application/grpc => app/grpc:a-newer/0 forwards a.example/shop.Cart/Add
# GET http://b.example/ => app/b-newer/0 forwards b.example/
# GET http://b.example/users/List => app/b-newer/0 forwards b.example/users/List
# POST http://b.example/shop.Stock/Get Content-Type:application/grpc+proto => app/grpc:b-older/0 forwards b.example/shop.Stock/Get
# POST http://b.example/shop.Stock/List Content-Type:application/grpc-web => app/grpc:b-older/1 forwards b.example/shop.Stock/List
# OPTIONS http://b.example/shop.Cart/Add => app/grpc:b-older/2 forwards b.example/shop.Cart/Add
# GET http://c.example/healthz => app/grpc:alone/0 forwards c.example/healthz
# POST http://d.example/shop.Cart/Drop => app/grpc:d-calls/0_2 forwards d.example/shop.Cart/Drop
# POST http://d.example/shop.Cart/Drop X-Rare:1 => app/d-pages/0 forwards d.example/shop.Cart/Drop
# POST http://d.example/shop.Cart/Drop Content-Type:application/grpc X-Rare:1 => app/grpc:d-calls/0 forwards d.example/shop.Cart/Drop
# POST http://e.example/shop.Cart/Drop => app/grpc:e-calls/1_2 forwards e.example/shop.Cart/Drop
# POST http://e.example/shop.Cart/Drop Content-Type:application/grpc => app/grpc:e-calls/1 forwards e.example/shop.Cart/Drop
# POST http://e.example/shop.Cart/Add => app/grpc:e-calls/0_2 forwards e.example/shop.Cart/Add
# POST http://f.example/shop.Cart/Drop => app/grpc:f-calls/1_2 forwards f.example/shop.Cart/Drop
# POST http://f.example/shop.Cart/Drop X-Rare:1 => app/f-pages/0 forwards f.example/shop.Cart/Drop
# GET http://f.example/docs/Drop => app/f-pages/1 forwards f.example/docs/Drop
# GET http://g.example/admin Content-Type:application/grpc => app/g-older/0 forwards g.example/admin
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
---
kind: ConfigMap
metadata: {name: office}
data: {ip: "{deny: [192.0.2.0/24]}"}
---
kind: GRPCRoute
metadata: {name: d-calls}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["d.example"]
  rules:
    - {matches: [{method: {service: shop.Cart, method: Drop}}], filters: [{type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: office}}], backendRefs: [{name: web, port: 80}]}
    - {backendRefs: [{name: web, port: 80}]}
---
kind: HTTPRoute
metadata: {name: d-pages}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["d.example"]
  rules:
    - {matches: [{path: {type: Exact, value: /shop.Cart/Drop}, headers: [{name: x-rare, value: "1"}]}], backendRefs: [{name: web, port: 80}]}
---
kind: GRPCRoute
metadata: {name: e-calls}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["e.example"]
  rules:
    - {backendRefs: [{name: web, port: 80}]}
    - {matches: [{method: {method: Drop}}], filters: [{type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: office}}], backendRefs: [{name: web, port: 80}]}
---
kind: HTTPRoute
metadata: {name: e-pages}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["e.example"]
  rules:
    - {matches: [{path: {value: /healthz}}], backendRefs: [{name: web, port: 80}]}
---
kind: GRPCRoute
metadata: {name: f-calls}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["f.example"]
  rules:
    - {backendRefs: [{name: web, port: 80}]}
    - {matches: [{method: {method: Drop}}], filters: [{type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: office}}], backendRefs: [{name: web, port: 80}]}
---
kind: HTTPRoute
metadata: {name: f-pages}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["f.example"]
  rules:
    - {matches: [{headers: [{name: x-rare, value: "1"}]}], backendRefs: [{name: web, port: 80}]}
    - {matches: [{path: {type: RegularExpression, value: /docs/.*}}], backendRefs: [{name: web, port: 80}]}
---
kind: HTTPRoute
metadata: {name: g-older}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["g.example"]
  rules:
    - {filters: [{type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: office}}], backendRefs: [{name: web, port: 80}]}
---
kind: GRPCRoute
metadata: {name: g-newer}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["g.example"]
  rules:
    - {backendRefs: [{name: web, port: 80}]}
