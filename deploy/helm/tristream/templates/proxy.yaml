{{- if (.Values.proxy).enabled }}
# Each machine has its own proxy. A client of another machine's proxy would hang when that machine is lost.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-proxy
  labels: {{- include "tristream.labels" (list . "proxy") | nindent 4 }}
spec:
  updateStrategy:
    rollingUpdate: { maxSurge: 34%, maxUnavailable: 0 }
  selector:
    matchLabels: {{- include "tristream.labels" (list . "proxy") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tristream.labels" (list . "proxy") | nindent 8 }}
    spec:
      {{- omit (include "tristream.pod" . | fromYaml) "tolerations" | toYaml | nindent 6 }}
      tolerations: [{ operator: Exists }]
      nodeSelector: {{ .Values.proxy.nodeSelector | default (dict "kubernetes.io/os" "linux") | toJson }}
      automountServiceAccountToken: false
      containers:
        - name: proxy
          image: {{ include "tristream.image" . | quote }}
          # Only the image's own user can enter its working directory.
          workingDir: /tmp
          # HAProxy ignores the search domains. The first is that of the namespace.
          command:
            - sh
            - -ec
            - |
              NODES={{ .Release.Name }}-nodes.`sed -n 's/^search \([^ ]*\).*/\1/p' /etc/resolv.conf`
              case $POD_IP in *:*) FAMILY=ipv6 ;; *) FAMILY=ipv4 ;; esac
              export NODES FAMILY
              printf %s "$CONFIG" >/tmp/haproxy.cfg
              exec haproxy -W -db -f /tmp/haproxy.cfg
          env:
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - name: CONFIG
              value: | {{- .Files.Get "files/haproxy.cfg" | nindent 16 }}
          ports:
            - { name: proxy, containerPort: 4560 }
            - { name: probes, containerPort: 4561 }
          startupProbe:
            httpGet: { path: /started, port: probes }
            periodSeconds: 2
            failureThreshold: 100
          livenessProbe:
            httpGet: { path: /alive, port: probes }
            periodSeconds: 5
            timeoutSeconds: 5
          # The Service needs a moment to switch to the successor.
          lifecycle:
            preStop: { exec: { command: [sleep, "5"] } }
          {{ include "tristream.resources" (list .Values.proxy "50m" "64Mi" "512Mi") }}
          {{- include "tristream.container" . | nindent 10 }}
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
      terminationGracePeriodSeconds: 10
      volumes:
        - { name: tmp, emptyDir: {} }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-proxy
  labels: {{- include "tristream.labels" (list . "proxy") | nindent 4 }}
spec:
  internalTrafficPolicy: Local
  selector: {{- include "tristream.labels" (list . "proxy") | nindent 4 }}
  ports:
    - { name: proxy, port: 4560, targetPort: proxy }
---
# The nodes accept PROXY headers only from the addresses of this name.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-proxy-pods
  labels: {{- include "tristream.labels" (list . "proxy") | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "tristream.labels" (list . "proxy") | nindent 4 }}
  ports:
    - { name: proxy, port: 4560, targetPort: proxy }
{{- end }}
