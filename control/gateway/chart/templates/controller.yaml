{{- $c := .Values.controller -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pyserve-gateway
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pyserve.labels" . | nindent 4 }}
spec:
  replicas: {{ $c.replicas }}
  selector:
    matchLabels: {{- include "pyserve.selector" . | nindent 6 }}
  strategy:
    rollingUpdate: {maxUnavailable: 0}
  template:
    metadata:
      labels: {{- include "pyserve.labels" . | nindent 8 }}
        {{- range $key, $value := $c.podLabels }}
        {{- if not (hasKey (include "pyserve.labels" $ | fromYaml) $key) }}
        {{ quote $key }}: {{ quote $value }}
        {{- end }}
        {{- end }}
      {{- with $c.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: pyserve-gateway
      enableServiceLinks: false # the variables of a Service named pyserve-... would be read as flags
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: controller
          image: {{ printf "%s:%s" .Values.image.repository (include "pyserve.tag" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/bin/pyserve-gateway]
          args:
            - --namespace={{ .Release.Namespace }}
            - --advertise=$(POD_IP)
            - --control=pyserve-gateway.{{ .Release.Namespace }}.svc:7400
            {{- if .Values.ingress.enabled }}
            - --ingress
            {{- end }}
            - --log-level={{ $c.logLevel }}
            - --log-format={{ $c.logFormat }}
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            # Without a limit, this is the machine's memory.
            - {name: GOMEMLIMIT, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: "1"}}}
            # With a ConfigMap, invalid values of a failed upgrade would also keep the old pods from restarting.
            - name: PYSERVE_PARAMETERS
              value: | {{- include "pyserve.parameters" . | replace "$" "$$" | nindent 16 }}
            {{- with include "pyserve.ingressConfig" . }}
            - {name: PYSERVE_INGRESS_CONFIG, value: {{ quote . }}}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 7400}
            - {name: admin, containerPort: 7401}
          readinessProbe: {httpGet: {path: /readyz, port: admin}, periodSeconds: 2, timeoutSeconds: 2}
          livenessProbe: {httpGet: {path: /healthz, port: admin}, periodSeconds: 10, timeoutSeconds: 10, failureThreshold: 6}
          resources: {{- toYaml $c.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {medium: Memory}}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- range $key := list "nodeSelector" "affinity" "tolerations" "priorityClassName" }}
      {{- with get $c $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- with $c.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        {{- $selector := .labelSelector | default (dict "matchLabels" (include "pyserve.selector" $ | fromYaml)) }}
        - {{ set (deepCopy .) "labelSelector" $selector | toJson }}
        {{- end }}
      {{- end }}
---
# Nodes and pyservectl connect here. A follower forwards connections to the leader.
apiVersion: v1
kind: Service
metadata:
  name: pyserve-gateway
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pyserve.labels" . | nindent 4 }}
spec:
  selector: {{- include "pyserve.selector" . | nindent 4 }}
  ports:
    - {name: tls, port: 7400, targetPort: grpc} # a service mesh would expect cleartext on a port named grpc
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pyserve-gateway
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pyserve.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "pyserve.selector" . | nindent 6 }}
