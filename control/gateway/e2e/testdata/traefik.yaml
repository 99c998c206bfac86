# Traefik for BenchmarkGateway, with as many pods and the same preStop delay as PyServe's nodes.
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: traefik}
spec: {controllerName: traefik.io/gateway-controller}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: traefik}
rules:
  - {apiGroups: [""], resources: [namespaces, services, secrets, configmaps, nodes, pods], verbs: [get, list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [get, list, watch]}
  - {apiGroups: [gateway.networking.k8s.io], resources: ["*"], verbs: [get, list, watch, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: traefik}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: traefik}
subjects: [{kind: ServiceAccount, name: traefik, namespace: NAMESPACE}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik}
---
apiVersion: v1
kind: Service
metadata: {name: traefik}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector: {app: traefik}
  ports: [{name: http, port: 80}, {name: https, port: 443}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik, labels: {app: traefik}}
spec:
  replicas: 2
  selector: {matchLabels: {app: traefik}}
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  template:
    metadata: {labels: {app: traefik}}
    spec:
      serviceAccountName: traefik
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
        sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "0"}]
      containers:
        - name: traefik
          image: traefik
          args:
            - --global.checkNewVersion=false
            - --entryPoints.http.address=:80
            - --entryPoints.https.address=:443
            - --ping
            - --providers.providersThrottleDuration=0 # the default delays changes by up to 2 s
            - PROVIDER
          # /ping succeeds before the routes are loaded.
          readinessProbe: {httpGet: {port: 8080, path: /ping}, initialDelaySeconds: 2}
          lifecycle: {preStop: {sleep: {seconds: 20}}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
