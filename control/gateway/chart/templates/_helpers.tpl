{{/* Names do not depend on the release: a cluster has one controller for pyserve.io/gateway. */}}

{{- define "pyserve.selector" -}}
app.kubernetes.io/name: pyserve-gateway
{{- end }}

{{- define "pyserve.labels" -}}
{{ include "pyserve.selector" . }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | replace "+" "_" | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "pyserve.tag" -}}
{{ .Values.image.tag | default (.Chart.AppVersion | replace "+" "_") }}
{{- end }}

{{/* The default parameters of a Gateway's nodes. */}}
{{- define "pyserve.parameters" -}}
{{- $image := set (deepCopy .Values.image) "tag" (include "pyserve.tag" .) }}
{{- range $key, $value := .Values.nodes.image }}
{{- if ne (toString $value) "" }}{{ $_ := set $image $key $value }}{{ end }}
{{- end }}
{{- $nodes := set (deepCopy .Values.nodes) "image" $image }}
{{- with $nodes.service }}{{ $_ := set . "type" (.type | default "LoadBalancer") }}{{ end }}
{{- /* A controller of 0.4.0 rejects these keys, so they are passed only if they are used. */}}
{{- range list "podLabels" "tlsOffloadedPorts" }}{{ if not (get $nodes .) }}{{ $_ := unset $nodes . }}{{ end }}{{ end }}
{{- with $nodes.service }}{{ if not .nodePorts }}{{ $_ := unset . "nodePorts" }}{{ end }}{{ end }}
{{- if eq (toString $nodes.drainSeconds) "20" }}{{ $_ := unset $nodes "drainSeconds" }}{{ end }}
{{- toYaml $nodes }}
{{- end }}

{{/* The values for compatibility with ingress-nginx as JSON, or nothing without it. */}}
{{- define "pyserve.ingressConfig" -}}
{{- $ingress := .Values.ingress }}
{{- $config := dict }}
{{- range list "classes" "publishStatus" "nginxConfig" "externalNames" "sslPassthrough" "watchIngressWithoutClass" "defaultSSLCertificate" "defaultBackendService" }}
{{- if get $ingress . }}{{ $_ := set $config . (get $ingress .) }}{{ end }}
{{- end }}
{{- if eq (toString $ingress.compatibility) "nginx" }}
{{- $nodeTag := dig "image" "tag" "" .Values.nodes | toString }}
{{- if and (hasPrefix "0.4." $nodeTag) (ne $nodeTag (include "pyserve.tag" .)) }}
{{- fail "ingress.compatibility: nginx requires nodes of 0.5.0 or later: remove nodes.image.tag" }}
{{- end }}
{{- if or $config.classes $config.watchIngressWithoutClass }}
{{- if not $config.nginxConfig }}
{{- fail "ingress.classes and watchIngressWithoutClass require ingress.nginxConfig, because its settings may restrict access: set it to NAMESPACE/NAME of ingress-nginx's ConfigMap, or to none" }}
{{- end }}
{{- if not (or (dig "service" "type" "" .Values.nodes) (dig "service" "type" "" ($ingress.nodes | default dict))) }}
{{- fail "ingress.classes and watchIngressWithoutClass require nodes.service.type, because a new load balancer may be more public than ingress-nginx's: begin with ClusterIP" }}
{{- end }}
{{- end }}
{{- set $config "compatibility" "nginx" | toJson }}
{{- else }}
{{- if eq (toString $config.nginxConfig) "none" }}{{ $_ := unset $config "nginxConfig" }}{{ end }}
{{- range $key, $_ := $config }}{{ fail (printf "ingress.%s requires ingress.compatibility: nginx" $key) }}{{ end }}
{{- end }}
{{- end }}
