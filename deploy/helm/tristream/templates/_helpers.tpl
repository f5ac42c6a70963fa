{{/* The labels of a component, given (list $ COMPONENT). They hold no version, because selectors cannot change. */}}
{{- define "tristream.labels" -}}
app.kubernetes.io/name: tristream
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* `helm upgrade --reuse-values` from chart 0.1.0 leaves the value unset. */}}
{{- define "tristream.nodesPerZone" -}}
{{ .Values.nodesPerZone | default 1 | int }}
{{- end }}

{{/* The names of the pods of all nodes, separated by spaces. */}}
{{- define "tristream.pods" -}}
{{- $all := list }}
{{- range $az, $_ := .Values.zones }}
{{- range until (include "tristream.nodesPerZone" $ | int) }}
{{- $all = append $all (printf "%s-%s-%d" $.Release.Name $az .) }}
{{- end }}
{{- end }}
{{- join " " $all }}
{{- end }}

{{/* What follows the name of a pod in its host name. */}}
{{- define "tristream.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The host name of a zone's first node, given (list $ AZ). */}}
{{- define "tristream.host" -}}
{{ (first .).Release.Name }}-{{ last . }}-0.{{ include "tristream.domain" (first .) }}
{{- end }}

{{- define "tristream.endpoints" -}}
{{- $all := list }}
{{- range $az, $_ := .Values.zones }}
{{- $all = append $all (printf "%s:5567" (include "tristream.host" (list $ $az))) }}
{{- end }}
{{- join "," $all }}
{{- end }}

{{- define "tristream.image" -}}
{{ required "image is required: build the Dockerfile, push the image, and name it here" .Values.image }}
{{- end }}

{{/* What all pods share. Service links would add variables that begin with TRISTREAM_. */}}
{{- define "tristream.pod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  {{- if ne (toString .Values.user) "assigned" }}
  {{- $user := .Values.user | default 10001 | int }}
  runAsUser: {{ $user }}
  runAsGroup: {{ $user }}
  fsGroup: {{ $user }}
  {{- end }}
  # Otherwise, each start would make all data files accessible to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "tristream.container" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The volume of a Secret. Its files belong to root and to fsGroup, so they have mode 0440. */}}
{{- define "tristream.secret" -}}
secret: { secretName: {{ quote . }}, defaultMode: 288 }
{{- end }}

{{/*
The resources of a small container, given (list VALUES CPU MEMORY MEMORY_LIMIT). The defaults are not in values.yaml,
because `helm upgrade --reuse-values` would not see them.
*/}}
{{- define "tristream.resources" -}}
{{- $defaults := dict "requests" (dict "cpu" (index . 1) "memory" (index . 2)) "limits" (dict "memory" (index . 3)) -}}
resources: {{ (first . | default dict).resources | default dict | mergeOverwrite $defaults | toJson }}
{{- end }}

{{- define "tristream.faultToken" -}}
{{- $secret := required "chaos.tokenSecret is required: a Secret with at least 16 random characters under the key token" .Values.chaos.tokenSecret -}}
{ name: TRISTREAM_FAULT_TOKEN, valueFrom: { secretKeyRef: { name: {{ quote $secret }}, key: token } } }
{{- end }}
