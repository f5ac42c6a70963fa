{{- if .Values.prometheusRule.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "tristream.labels" (list . "alerts") | fromYaml | merge (dict) .Values.prometheusRule.labels | toYaml | nindent 4 }}
{{- /* The file is a symbolic link to docs/monitoring/alerts.yml. `helm package` stores its contents. */}}
{{- $rules := .Files.Get "files/alerts.yml" }}
{{- if not (contains "groups:" $rules) }}
{{- fail "files/alerts.yml has no rules: check out the repository with symbolic links" }}
{{- end }}
spec: {{- $rules | nindent 2 }}
{{- end }}
