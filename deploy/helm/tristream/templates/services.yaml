# The names of the nodes. They must resolve before the nodes are ready, which requires that they reach each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "tristream.labels" (list . "node") | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "tristream.labels" (list . "node") | nindent 4 }}
  ports:
    - { name: peer, port: 5567, targetPort: peer }
---
# For Kinesis clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "tristream.labels" (list . "node") | nindent 4 }}
spec:
  selector: {{- include "tristream.labels" (list . "node") | nindent 4 }}
  ports:
    - { name: kinesis, port: 4567, targetPort: kinesis }
    {{- if .Values.tlsSecret }}
    - { name: tls, port: 6567, targetPort: tls }
    {{- end }}
