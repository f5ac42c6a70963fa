{{- if .Values.workers.replicas }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-worker
  labels: {{- include "tristream.labels" (list . "worker") | nindent 4 }}
spec:
  replicas: {{ .Values.workers.replicas }}
  selector:
    matchLabels: {{- include "tristream.labels" (list . "worker") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tristream.labels" (list . "worker") | nindent 8 }}
    spec:
      {{- include "tristream.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with .Values.workers.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # The pod's own init process then reaps what handlers leave behind.
      shareProcessNamespace: true
      containers:
        - name: worker
          image: {{ .Values.workers.image | default (include "tristream.image" .) | quote }}
          command: [tristream, worker]
          {{- if ne (.Values.user | default 10001 | toString) "10001" }}
          # Only the image's own user can enter its working directory.
          workingDir: /tmp
          {{- end }}
          env:
            - { name: TRISTREAM_ENDPOINTS, value: {{ include "tristream.endpoints" . | quote }} }
            - { name: TRISTREAM_WORKER_CONFIG, value: /etc/tristream/config/worker.toml }
            {{- with .Values.workers.caBundleConfigMap }}
            - { name: AWS_CA_BUNDLE, value: /etc/tristream/ca/ca.crt }
            {{- end }}
            {{- if .Values.clusterSecret }}
            - { name: TRISTREAM_WORKER_KEY_DIR, value: /etc/tristream/key }
            {{- end }}
          resources: {{ toJson .Values.workers.resources }}
          {{- include "tristream.container" . | nindent 10 }}
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            {{- with .Values.workers.caBundleConfigMap }}
            - { name: ca, mountPath: /etc/tristream/ca, readOnly: true }
            {{- end }}
            - { name: config, mountPath: /etc/tristream/config, readOnly: true }
            {{- if .Values.clusterSecret }}
            - { name: key, mountPath: /etc/tristream/key, readOnly: true }
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- with .Values.workers.caBundleConfigMap }}
        - { name: ca, configMap: { name: {{ quote . }}, items: [{ key: ca.crt, path: ca.crt }] } }
        {{- end }}
        - name: config
          {{ required "workers.configSecret is required: a Secret with the key worker.toml" .Values.workers.configSecret | include "tristream.secret" }}
        {{- if .Values.clusterSecret }}
        {{- if has .Values.clusterSecret (list .Values.workers.keySecret .Values.workers.configSecret) }}
        {{- fail "workers need Secrets other than clusterSecret, because their handlers must not read the cluster secret" }}
        {{- end }}
        - name: key
          {{ required "workers.keySecret is required on a secured cluster: a Secret with the files of worker/ in the secrets directory" .Values.workers.keySecret | include "tristream.secret" }}
        {{- end }}
{{- end }}
