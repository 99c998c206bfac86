# GET http://shop.example.com/cart => app/old/1 forwards shop.example.com/cart
# GET http://shop.example.com/cart/1 => app/old/cart forwards shop.example.com/cart/1
# GET http://shop.example.com/carts => app/new/3 forwards shop.example.com/carts
# GET http://shop.example.com/cart/1?a=1&b=2 => app/old/2 forwards shop.example.com/cart/1?a=1&b=2
# GET http://shop.example.com/cart/1?a=1&b=2 X-B:1 => app/new/1/1 forwards shop.example.com/cart/1?a=1&b=2
# GET http://shop.example.com/cart/1 X-B:1 X-Z:* => app/old/2/1 forwards shop.example.com/cart/1
# POST http://shop.example.com/cart/1 X-Z:* => app/new/1 forwards shop.example.com/cart/1
# GET http://shop.example.com/v12 => app/new/2 forwards shop.example.com/v12
# GET http://shop.example.com/x/v12 => app/new/3 forwards shop.example.com/x/v12
# GET http://other.example.com/a/*/b => app/any-host/0 forwards other.example.com/a/*/b
# GET http://other.example.com/a/b => responds 404
# GET http://other.example.com/A => app/any-host/0/1 forwards other.example.com/A
# POST http://rpc.example.com/shop.Cart/Add => app/grpc:old/0 forwards rpc.example.com/shop.Cart/Add
# POST http://rpc.example.com/shop.Cart/List => app/grpc:old/1 forwards rpc.example.com/shop.Cart/List
# POST http://rpc.example.com/shop.Stock/List => app/grpc:old/2 forwards rpc.example.com/shop.Stock/List
# POST http://rpc.example.com/v2.Stock/Get => app/grpc:old/2/1 forwards rpc.example.com/v2.Stock/Get
# POST http://rpc.example.com/shop.Stock/Get => app/grpc:old/3 responds 503
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: pyserve
  listeners:
    - {name: http, protocol: HTTP, port: 80}
    - {name: alternative, protocol: HTTP, port: 8080}
---
kind: Service
metadata: {name: web}
spec: {ports: [{name: http, port: 80}]}
---
kind: HTTPRoute
metadata: {name: old}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.example.com]
  rules:
    - {name: cart, matches: [{path: {value: /cart/}}], backendRefs: [{name: web, port: 80}]}
    - {matches: [{path: {type: Exact, value: /cart}}], backendRefs: [{name: web, port: 80}]}
    - matches:
        - {path: {value: /cart}, queryParams: [{name: a, value: "1"}, {name: b, type: RegularExpression, value: "[0-9]"}]}
        - {path: {value: /cart}, headers: [{name: X-Z, value: "*"}, {name: x-z, value: ignored}]}
      backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: new}
spec:
  parentRefs: [{name: edge, port: 80}]
  hostnames: [shop.example.com, www.example.com]
  rules:
    - {matches: [{path: {value: /cart}}], backendRefs: [{name: web, port: 80}]}
    - matches:
        - {path: {value: /cart}, method: POST}
        - {path: {value: /cart}, headers: [{name: X-B, value: "1"}]}
      backendRefs: [{name: web, port: 80}]
    - {matches: [{path: {type: RegularExpression, value: "/v[0-9]+"}}], backendRefs: [{name: web, port: 80}]}
    - {backendRefs: [{name: web, port: 80}]}
---
kind: HTTPRoute
metadata: {name: any-host}
spec:
  parentRefs: [{name: edge, sectionName: http}, {name: edge, sectionName: alternative}]
  rules:
    - {matches: [{path: {value: /a/*}}, {path: {value: /%41}}], backendRefs: [{name: web, port: 80}]}
---
kind: GRPCRoute
metadata: {name: old}
spec:
  parentRefs: [{name: edge, sectionName: http}]
  hostnames: [rpc.example.com]
  rules:
    - {matches: [{method: {service: shop.Cart, method: Add}}], backendRefs: [{name: web, port: 80}]}
    - {matches: [{method: {service: .shop.Cart}}], backendRefs: [{name: web, port: 80}]}
    - matches: [{method: {method: List}}, {method: {type: RegularExpression, service: '^v2\..*$'}}]
      backendRefs: [{name: web, port: 80}]
    - {}
