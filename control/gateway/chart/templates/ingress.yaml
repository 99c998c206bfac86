{{- if .Values.ingress.enabled }}
{{- $nodes := deepCopy (.Values.ingress.nodes | default dict) }}
{{- if .Values.ingress.tlsOffloaded }}
{{- if .Values.ingress.defaultCertificate }}{{ fail "ingress.defaultCertificate has no effect with ingress.tlsOffloaded: remove one of them" }}{{ end }}
{{- $_ := set $nodes "tlsOffloadedPorts" (list 443) }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: pyserve
  labels: {{- include "pyserve.labels" . | nindent 4 }}
  {{- if .Values.ingress.default }}
  annotations: {ingressclass.kubernetes.io/is-default-class: "true"}
  {{- end }}
spec:
  controller: pyserve.io/gateway
  parameters:
    apiGroup: gateway.networking.k8s.io
    kind: Gateway
    scope: Namespace
    namespace: {{ .Release.Namespace | quote }}
    name: ingress
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: ingress
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pyserve.labels" . | nindent 4 }}
spec:
  gatewayClassName: pyserve
  {{- with .Values.ingress.address }}
  addresses: [{type: IPAddress, value: {{ quote . }}}]
  {{- end }}
  {{- if $nodes }}
  infrastructure:
    parametersRef: {group: "", kind: ConfigMap, name: pyserve-ingress}
  {{- end }}
  listeners:
    - name: http
      port: 80
      protocol: HTTP
      allowedRoutes: {namespaces: {{ toJson .Values.ingress.routeNamespaces }}}
    - name: https
      port: 443
      protocol: {{ if .Values.ingress.tlsOffloaded }}HTTP{{ else }}HTTPS{{ end }}
      allowedRoutes: {namespaces: {{ toJson .Values.ingress.routeNamespaces }}}
      {{- if not .Values.ingress.tlsOffloaded }}
      tls:
        mode: Terminate
        options: {pyserve.io/ingress-certificates: "true"}
        {{- with .Values.ingress.defaultCertificate }}
        certificateRefs: [{group: "", kind: Secret, name: {{ quote . }}}] # with the defaults, or Argo CD reports a difference
        {{- end }}
      {{- end }}
    {{- range .Values.ingress.tcpListeners }}
    - name: tcp-{{ int .port }}
      port: {{ int .port }}
      protocol: TCP
      allowedRoutes: {namespaces: {{ toJson (.routeNamespaces | default $.Values.ingress.routeNamespaces) }}}
    {{- end }}
{{- with $nodes }}
{{- /* The class's parameters may change the locks. */}}
{{- range $key := ternary $.Values.nodes.locked list (empty $.Values.gatewayClass.parametersRef) }}
{{- $value := $nodes }}
{{- range splitList "." $key }}{{ $value = get ($value | default dict) . }}{{ end }}
{{- if $value }}{{ fail (printf "ingress.nodes.%s is locked: set nodes.%[1]s, or remove it from nodes.locked" $key) }}{{ end }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: pyserve-ingress
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "pyserve.labels" $ | nindent 4 }}
data:
  parameters.yaml: | {{- toYaml . | nindent 4 }}
{{- end }}
{{- end }}
