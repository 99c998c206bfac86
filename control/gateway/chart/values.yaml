# Reference: https://github.com/pyserve/pyserve/blob/main/docs/reference/chart.md

# The image of the controller and the nodes.
image:
  repository: ghcr.io/pyserve/pyserve
  tag: "" # default: the chart's version
  pullPolicy: IfNotPresent
  pullSecrets: [] # names of Secrets, which must also exist in each Gateway's namespace

controller:
  replicas: 2
  # No memory limit: the need grows with the cluster's objects and the number of Gateways.
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  logLevel: info
  logFormat: text
  podLabels: {}
  podAnnotations:
    prometheus.io/scrape: "true"
    prometheus.io/port: "7401"
  nodeSelector: {}
  affinity: {}
  tolerations: []
  # A constraint without a labelSelector selects the controller's pods.
  topologySpreadConstraints:
    - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, matchLabelKeys: [pod-template-hash]}
  priorityClassName: ""

# Defaults for every Gateway's nodes. The parametersRef of a GatewayClass, and then of a Gateway, overrides them.
nodes:
  image: {} # overrides keys of the image above
  replicas: 2 # null leaves the number to a HorizontalPodAutoscaler
  # No CPU limit: throttling pauses all requests.
  resources:
    requests: {cpu: 100m, memory: 64Mi}
    limits: {memory: 512Mi}
  service:
    type: "" # default: LoadBalancer. With ingress.classes, there is no default
    annotations: {}
    externalTrafficPolicy: Local # preserves client addresses
    ipFamilyPolicy: SingleStack
    loadBalancerClass: ""
    loadBalancerSourceRanges: []
    nodePorts: {} # by listener port, such as {"80": 30080}; only one Gateway can have a node port
  trustedProxies: [] # networks of a load balancer or CDN whose X-Forwarded-For is trusted
  proxyProtocol: false # trustedProxies send a PROXY protocol header
  tlsOffloadedPorts: [] # ports of HTTP listeners for which the load balancer terminates TLS
  accessLog: none # text or json writes one to standard output
  preStopSeconds: 20 # must exceed the time that the load balancer takes to remove a machine
  drainSeconds: 20 # grace period for requests and connections after that
  podLabels: {}
  podAnnotations:
    prometheus.io/scrape: "true"
    prometheus.io/port: "7410"
  nodeSelector: {}
  affinity: {}
  tolerations: []
  # A constraint without a labelSelector selects the Gateway's pods.
  topologySpreadConstraints:
    - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, matchLabelKeys: [pod-template-hash]}
  priorityClassName: ""
  # Keys that a Gateway's parametersRef cannot change.
  locked: [image.repository, image.pullSecrets, tolerations, priorityClassName]

gatewayClass:
  parametersRef: {} # the name and namespace of a ConfigMap

# The IngressClass "pyserve", and the Gateway "ingress" that serves it.
ingress:
  enabled: true
  default: false # also serve Ingress objects that name no class
  defaultCertificate: "" # a TLS Secret in the release's namespace, for hosts without a certificate
  # The namespaces whose HTTPRoutes may attach to this Gateway. Ingress objects attach from all namespaces.
  routeNamespaces: {from: All}
  address: "" # a static IP address for the load balancer
  tlsOffloaded: false # the load balancer terminates TLS, and sends plain HTTP to port 443
  tcpListeners: [] # further ports for TCPRoutes, such as {port: 22}
  nodes: {} # overrides for this Gateway's nodes, as in a Gateway's parametersRef

  compatibility: none # nginx: the annotations, defaults and matching of ingress-nginx
  # The remaining values require it. "pyserve-gateway check" prints them for an installation of ingress-nginx.
  classes: [] # also serve these classes, all at one address; requires nginxConfig and nodes.service.type
  publishStatus: false # write PyServe's address into the Ingress objects of those classes
  nginxConfig: "" # NAMESPACE/NAME of ingress-nginx's ConfigMap, or none
  externalNames: false # whether ExternalName Services may be backends
  # These correspond to flags of ingress-nginx.
  sslPassthrough: false
  watchIngressWithoutClass: false
  defaultSSLCertificate: "" # NAMESPACE/NAME of a Secret
  defaultBackendService: "" # NAMESPACE/NAME of a Service
