{{/* The variables that the chart gives a node, given (list $ AZ). */}}
{{- define "tristream.nodeEnv" -}}
{{- $az := last . }}
{{- with $root := first . }}
{{- $archive := .Values.archive | default dict }}
{{- $domain := include "tristream.domain" . }}
{{- $nodes := list }}
{{- range $name, $_ := .Values.zones }}
{{- $host := include "tristream.host" (list $root $name) }}
{{- $nodes = append $nodes (printf "%s=%s:5567/%s:4567" $name $host $host) }}
{{- end }}
- { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
- { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
- { name: POD_ADDRESSES, value: "$(POD_NAME).{{ $domain }}:5567/$(POD_NAME).{{ $domain }}:4567" }
- { name: TRISTREAM_AZ, value: {{ $az }} }
- { name: TRISTREAM_NODES, value: {{ join "," $nodes | quote }} }
# The node creates this subdirectory with mode 0700; the volume itself is open to fsGroup.
- { name: TRISTREAM_DATA_DIR, value: /var/lib/tristream/data }
# For the drain, and for commands in `kubectl exec`.
- { name: TRISTREAM_ENDPOINTS, value: {{ include "tristream.endpoints" . | quote }} }
{{- if .Values.clusterSecret }}
- { name: TRISTREAM_SECURE, value: "1" }
- { name: TRISTREAM_SECRETS, value: /etc/tristream/secrets }
# Without this, the node would try to write the root key into the read-only directory.
- { name: TRISTREAM_SECRET_FILE, value: /etc/tristream/secrets/secret }
{{- end }}
{{- if .Values.open }}
- { name: TRISTREAM_OPEN, value: "1" }
# The short names of the Services and of the pod. Those that end in .svc or .local are always allowed.
{{- $headless := printf "%s-nodes" .Release.Name }}
{{- $short := list .Release.Name (printf "%s-proxy" .Release.Name) $headless (printf "$(POD_NAME).%s" $headless) }}
- name: TRISTREAM_PUBLIC_NAMES
  value: "{{ range $short }}{{ . }}.{{ $root.Release.Namespace }},{{ end }}$(POD_NAME).{{ $headless }}"
{{- end }}
{{- if .Values.allowPlainHttp }}
- { name: TRISTREAM_ALLOW_PLAIN_HTTP, value: "1" }
{{- end }}
{{- if .Values.storageKeySecret }}
- { name: TRISTREAM_STORAGE_KEY_FILE, value: /etc/tristream/storage/storage-key }
{{- end }}
{{- if .Values.tlsSecret }}
- { name: TRISTREAM_TLS_CERTIFICATE, value: /etc/tristream/tls/tls.crt }
- { name: TRISTREAM_TLS_KEY, value: /etc/tristream/tls/tls.key }
{{- end }}
{{- with $archive.url }}
- { name: TRISTREAM_ARCHIVE, value: {{ quote . }} }
{{- end }}
{{- range $key := list "local" "interval" "history" "endpoint" "region" }}
{{- with get $archive $key }}
- { name: TRISTREAM_ARCHIVE_{{ upper $key }}, value: {{ quote . }} }
{{- end }}
{{- end }}
{{- with $archive.keySecret }}
- name: TRISTREAM_ARCHIVE_ACCESS_KEY_ID
  valueFrom: { secretKeyRef: { name: {{ quote . }}, key: accessKeyId } }
- name: TRISTREAM_ARCHIVE_SECRET_ACCESS_KEY
  valueFrom: { secretKeyRef: { name: {{ quote . }}, key: secretAccessKey } }
{{- end }}
{{- if (.Values.proxy).enabled }}
- { name: TRISTREAM_PROXY_FROM, value: {{ .Release.Name }}-proxy-pods.{{ .Release.Namespace }}.svc }
{{- end }}
{{- if (.Values.chaos).enabled }}
- { name: TRISTREAM_ENABLE_FAULTS, value: "1" }
- {{ include "tristream.faultToken" . }}
{{- end }}
{{- end }}
{{- end }}
