{{/* The labels of a component, given (list $ COMPONENT). They hold no version, because selectors cannot change. */}}
{{- define "tristream.labels" -}}
app.kubernetes.io/name: tristream
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The host name of a node, given (list $ AZ). */}}
{{- define "tristream.host" -}}
{{- $release := (first .).Release -}}
{{ $release.Name }}-{{ last . }}-0.{{ $release.Name }}-nodes.{{ $release.Namespace }}.svc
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
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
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
