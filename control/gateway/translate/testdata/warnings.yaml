# GET http://regexes.example/app/admin => app/behind-regex/0 forwards regexes.example/app/admin
# GET http://prefix.example/app/admin => app/behind-prefix/0 forwards prefix.example/app/admin
# GET http://root.example/x => app/root-behind-regex/1 forwards root.example/x
# GET http://open.wild.example/admin => app/open/0 forwards open.wild.example/admin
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
kind: ConfigMap
metadata: {name: office}
data: {ip: "allow: [10.0.0.0/8]"}
---
kind: ConfigMap
metadata: {name: public}
data: {ip: "off"}
---
kind: ConfigMap
metadata: {name: login}
data: {auth: "basic: {users_file: users/auth}"}
---
kind: Secret
metadata: {name: users}
stringData: {auth: "ann:$apr1$abcdefgh$nnD0eeM.fUjHm/8Cu1ab.."}
---
kind: ListenerSet
metadata: {name: awaits-its-secret}
spec:
  parentRef: {name: edge}
  listeners: [{name: https, protocol: HTTPS, port: 443, hostname: new.example, tls: {certificateRefs: [{name: missing}]}}]
---
kind: HTTPRoute
metadata: {name: behind-regex}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["regexes.example"]
  rules:
    - matches: [{path: {type: RegularExpression, value: '(?i)/.*'}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {type: RegularExpression, value: '(?i)/app/admin.*'}}]
      filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: office}}]
      backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: behind-prefix}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["prefix.example"]
  rules:
    - matches: [{path: {value: /app}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {type: RegularExpression, value: '(?i)/app/admin.*'}}]
      filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: office}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {type: RegularExpression, value: '/app/v[0-9]+'}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {type: RegularExpression, value: '/(other|app)/secret'}}]
      filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: office}}]
      backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: root-behind-regex}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["root.example"]
  rules:
    - filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: office}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {type: RegularExpression, value: '/.*'}}]
      backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: fine}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["fine.example"]
  rules:
    - matches: [{path: {type: Exact, value: /}}, {path: {value: /docs}}, {path: {value: /docs/}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {type: RegularExpression, value: '(?i)/app/admin.*'}}]
      filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: office}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {type: RegularExpression, value: '/.*'}, method: OPTIONS}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {type: RegularExpression, value: '/.*'}}]
      filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: office}}]
      backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: older}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["equal.example"]
  rules:
    - matches: [{path: {value: /a}}]
      backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: newer}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["equal.example"]
  rules:
    - matches: [{path: {value: /a}}]
      filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: office}}]
      backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: stranger, namespace: other}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["equal.example"]
  rules:
    - matches: [{path: {value: /a}}]
---
kind: HTTPRoute
metadata: {name: upgrade}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["upgrade.example"]
  rules:
    - filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]
---
kind: HTTPRoute
metadata: {name: behind-upgrade}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["upgrade.example"]
  rules:
    - backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: wildcard}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["*.wild.example"]
  rules:
    - matches: [{path: {value: /admin}}]
      filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: office}}]
      backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: open}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["open.wild.example"]
  rules:
    - backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: open-on-purpose}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["public.wild.example"]
  rules:
    - filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: public}}]
      backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: shielded}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["shielded.wild.example"]
  rules:
    - backendRefs: [{name: web, port: 80}]
    - matches: [{path: {value: /admin}}]
      filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: office}}]
      backendRefs: [{name: web, port: 80}]
---
kind: HTTPRoute
metadata: {name: parser}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["parser.example"]
  rules:
    - matches: [{path: {value: /a}}, {path: {value: /b}}]
      filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: login}}]
      backendRefs: [{name: web, port: 80}]
    - matches: [{path: {type: RegularExpression, value: 'api/.*'}}]
      backendRefs: [{name: web, port: 80}]
---
kind: GRPCRoute
metadata: {name: parser}
spec:
  parentRefs: [{name: edge, namespace: app}]
  hostnames: ["parser.example"]
  rules:
    - filters: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: login}}]
      backendRefs: [{name: web, port: 80}]
