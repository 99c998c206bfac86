# GET http://a.example/login?a=1 => app/query/0 responds 302 http://a.example/start?rd=%2Fhome&b=%7Bhost%7D%20%24uri#top
# GET http://a.example/app?a=1 => app/query/1 responds 302 http://a.example/ui/#/home
# GET http://a.example/meta?a=1&service=x => app/query/2 forwards a.example/public.php?a=1&empty=&q=%7Bhost%7D%20%26&service=meta
# GET http://a.example/hash => app/query/3 forwards a.example/a%23b
# GET http://a.example/twice => app/query/4 responds 500
# GET http://a.example/part => app/query/5 forwards a.example/index.php?page=1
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
metadata: {name: query}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["a.example"]
  rules:
    - matches: [{path: {value: /login}}]
      filters: [{type: RequestRedirect, requestRedirect: {path: {type: ReplaceFullPath, replaceFullPath: '/start?rd=%2Fhome&b={host} $uri#top'}}}]
    - matches: [{path: {value: /app}}]
      filters: [{type: RequestRedirect, requestRedirect: {path: {type: ReplaceFullPath, replaceFullPath: '/ui/#/home'}}}]
    - matches: [{path: {value: /meta}}]
      filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: '/public.php?service=meta&q={host}+%26&empty'}}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {value: /hash}}]
      filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: '/a#b'}}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {value: /twice}}]
      filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: '/a?b=1&b=2'}}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {value: /part}}]
      backendRefs:
        - name: web
          port: 80
          filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: '/index.php?page=1'}}}]
