{{- if (.Values.chaos).enabled }}
# Only a template for `kubectl create job --from`: it is suspended, and its date never comes.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ trunc 46 .Release.Name }}-chaos
  labels: {{- include "tristream.labels" (list . "chaos") | nindent 4 }}
spec:
  suspend: true
  schedule: "0 0 31 2 *"
  successfulJobsHistoryLimit: 100
  failedJobsHistoryLimit: 100
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        metadata:
          labels: {{- include "tristream.labels" (list . "chaos") | nindent 12 }}
          annotations: { kubectl.kubernetes.io/default-container: chaos }
        spec:
          {{- include "tristream.pod" . | nindent 10 }}
          automountServiceAccountToken: false
          restartPolicy: Never
          {{- if (.Values.proxy).enabled }}
          nodeSelector: {{ .Values.proxy.nodeSelector | default dict | toJson }}
          {{- end }}
          # A run that is stopped heals its faults, and goes on to its verdict.
          terminationGracePeriodSeconds: 120
          containers:
            - name: chaos
              image: {{ include "tristream.image" . | quote }}
              workingDir: /tmp
              # The lock ends with the process, however that ends.
              command:
                - sh
                - -ec
                - exec 9>/tmp/lock; flock 9; mkdir /tmp/reports; exec tristream chaos "$@"
                - chaos
              args:
                {{- range .Values.chaos.args }}
                - {{ kindIs "string" . | ternary . (toJson .) | quote }}
                {{- end }}
              env:
                - { name: TRISTREAM_ENDPOINTS, value: {{ include "tristream.endpoints" . | quote }} }
                - { name: TRISTREAM_REPORT_DIR, value: /tmp/reports }
                - {{ include "tristream.faultToken" . }}
                {{- if (.Values.proxy).enabled }}
                - { name: TRISTREAM_URL, value: "http://{{ .Release.Name }}-proxy.{{ .Release.Namespace }}.svc:4560" }
                {{- end }}
                {{- if .Values.clusterSecret }}
                - { name: TRISTREAM_SECRETS, value: /etc/tristream/secrets }
                {{- end }}
              {{ include "tristream.resources" (list .Values.chaos "250m" "256Mi" "2Gi") }}
              {{- include "tristream.container" . | nindent 14 }}
              volumeMounts:
                - { name: tmp, mountPath: /tmp }
                {{- if .Values.clusterSecret }}
                - { name: secrets, mountPath: /etc/tristream/secrets, readOnly: true }
                {{- end }}
            # Only its logs outlast a pod, and by default only their last 10 MiB.
            - name: report
              image: {{ include "tristream.image" . | quote }}
              command:
                - sh
                - -ec
                - |
                  cd /tmp
                  until [ -d reports ]; do sleep 1; done
                  flock lock tar czf reports.tgz reports
                  if [ `wc -c <reports.tgz` -gt 7000000 ]; then
                    echo "The recording was too large for the log of a pod." >reports/no-recording.txt
                    tar czf reports.tgz --exclude '*.jsonl' reports
                  fi
                  base64 -w 8000 reports.tgz
              resources:
                requests: { cpu: 10m, memory: 64Mi }
                limits: { cpu: 500m, memory: 64Mi }
              {{- include "tristream.container" . | nindent 14 }}
              volumeMounts:
                - { name: tmp, mountPath: /tmp }
          volumes:
            - { name: tmp, emptyDir: {} }
            {{- with .Values.clusterSecret }}
            - name: secrets
              {{ include "tristream.secret" . }}
            {{- end }}
{{- end }}
