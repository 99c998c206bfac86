apiVersion: v1
kind: ServiceAccount
metadata:
  name: pyserve-gateway
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pyserve.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pyserve-gateway
  labels: {{- include "pyserve.labels" . | nindent 4 }}
rules:
  - apiGroups: [gateway.networking.k8s.io]
    resources:
      [gatewayclasses, gateways, listenersets, httproutes, grpcroutes, tlsroutes, tcproutes, backendtlspolicies, referencegrants]
    verbs: [list, watch]
  - {apiGroups: [gateway.networking.k8s.io], resources: [gateways], verbs: [get]}
  - apiGroups: [gateway.networking.k8s.io]
    resources:
      [gatewayclasses/status, gateways/status, listenersets/status, httproutes/status, grpcroutes/status, tlsroutes/status,
       tcproutes/status, backendtlspolicies/status]
    verbs: [update]
  - {apiGroups: [""], resources: [namespaces, pods], verbs: [list, watch]}
  - {apiGroups: [""], resources: [configmaps], verbs: [get, list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
  # The objects that are provisioned in each Gateway's namespace. Secrets and Services are also certificates and backends.
  - {apiGroups: [""], resources: [secrets, services], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [apps], resources: [deployments], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [get, list, watch, create, patch, delete]}
  {{- if .Values.ingress.enabled }}
  - {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [update]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: pyserve-gateway
  labels: {{- include "pyserve.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: pyserve-gateway}
subjects:
  - {kind: ServiceAccount, name: pyserve-gateway, namespace: {{ .Release.Namespace | quote }}}
---
# Leader election.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: pyserve-gateway
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pyserve.labels" . | nindent 4 }}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [pyserve-gateway], verbs: [get, update]}
  {{- if and .Values.ingress.nginxConfig (ne (toString .Values.ingress.nginxConfig) "none") }}
  # The copy of ingress-nginx's settings.
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [pyserve-nginx-config], verbs: [update]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: pyserve-gateway
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pyserve.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: pyserve-gateway}
subjects:
  - {kind: ServiceAccount, name: pyserve-gateway, namespace: {{ .Release.Namespace | quote }}}
