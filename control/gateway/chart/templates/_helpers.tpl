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
{{- /* A controller of 0.4.0 rejects these keys, so they are passed only if they are used. */}}
{{- range list "podLabels" "tlsOffloadedPorts" }}{{ if not (get $nodes .) }}{{ $_ := unset $nodes . }}{{ end }}{{ end }}
{{- with $nodes.service }}{{ if not .nodePorts }}{{ $_ := unset . "nodePorts" }}{{ end }}{{ end }}
{{- if eq (toString $nodes.drainSeconds) "20" }}{{ $_ := unset $nodes "drainSeconds" }}{{ end }}
{{- toYaml $nodes }}
{{- end }}
