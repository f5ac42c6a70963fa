{{- if gt (len .Release.Name) 47 }}
{{- fail "the release name must have at most 47 characters, because the names of pods derive from it" }}
{{- end }}
{{- $nodes := list }}
{{- range $az, $zone := .Values.zones }}
{{- $_ := required (printf "zones.%s is required: the value of %s on this node's machines" $az $.Values.zoneLabel) $zone }}
{{- $host := include "tristream.host" (list $ $az) }}
{{- $nodes = append $nodes (printf "%s=%s:5567/%s:4567" $az $host $host) }}
{{- end }}
{{- if ne (values .Values.zones | uniq | len) 3 }}
{{- fail "zones must name three different zones, or the loss of one would stop the cluster" }}
{{- end }}
{{- range $az, $zone := .Values.zones }}
{{- with $ }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-{{ $az }}
  labels: {{- include "tristream.labels" (list . "node") | nindent 4 }}
spec:
  # A zone has exactly one node.
  replicas: 1
  serviceName: {{ .Release.Name }}-nodes
  podManagementPolicy: Parallel
  # Rolling updates ignore the disruption budget, and would stop all three zones at once. See restart.yaml.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: {{- include "tristream.labels" (list . "node") | nindent 6 }}
      tristream/az: {{ $az }}
  template:
    metadata:
      labels: {{- include "tristream.labels" (list . "node") | nindent 8 }}
        tristream/az: {{ $az }}
    spec:
      {{- include "tristream.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      nodeSelector:
        {{ quote .Values.zoneLabel }}: {{ quote $zone }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      containers:
        - name: node
          image: {{ include "tristream.image" . | quote }}
          command: [tristream, node, --join]
          env:
            - { name: TRISTREAM_AZ, value: {{ $az }} }
            - { name: TRISTREAM_NODES, value: {{ join "," $nodes | quote }} }
            # The node creates this subdirectory with mode 0700; the volume itself is open to fsGroup.
            - { name: TRISTREAM_DATA_DIR, value: /var/lib/tristream/data }
            - { name: TRISTREAM_KINESIS_LISTEN, value: "0.0.0.0:4567" }
            - { name: TRISTREAM_PEER_LISTEN, value: "0.0.0.0:5567" }
            # For the drain, and for commands in `kubectl exec`.
            - { name: TRISTREAM_ENDPOINTS, value: {{ include "tristream.endpoints" . | quote }} }
            {{- if .Values.clusterSecret }}
            - { name: TRISTREAM_SECURE, value: "1" }
            - { name: TRISTREAM_SECRETS, value: /etc/tristream/secrets }
            # Without this, the node would try to write the root key into the read-only directory.
            - { name: TRISTREAM_SECRET_FILE, value: /etc/tristream/secrets/secret }
            {{- end }}
            {{- if .Values.tlsSecret }}
            - { name: TRISTREAM_TLS_LISTEN, value: "0.0.0.0:6567" }
            - { name: TRISTREAM_TLS_CERTIFICATE, value: /etc/tristream/tls/tls.crt }
            - { name: TRISTREAM_TLS_KEY, value: /etc/tristream/tls/tls.key }
            {{- end }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - { name: kinesis, containerPort: 4567 }
            - { name: peer, containerPort: 5567 }
            {{- if .Values.tlsSecret }}
            - { name: tls, containerPort: 6567 }
            {{- end }}
          readinessProbe:
            httpGet: { path: "/readyz?whole", port: kinesis }
            periodSeconds: 5
            # The response takes over 2 s while another node hangs.
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command: [tristream, drain, {{ $az }}, --timeout, {{ sub .Values.terminationGracePeriodSeconds 30 }}s]
          resources: {{ toJson .Values.resources }}
          {{- include "tristream.container" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/tristream }
            {{- if .Values.clusterSecret }}
            - { name: secrets, mountPath: /etc/tristream/secrets, readOnly: true }
            {{- end }}
            {{- if .Values.tlsSecret }}
            - { name: tls, mountPath: /etc/tristream/tls, readOnly: true }
            {{- end }}
      {{- if or .Values.clusterSecret .Values.tlsSecret }}
      volumes:
        {{- with .Values.clusterSecret }}
        - name: secrets
          {{ include "tristream.secret" . }}
        {{- end }}
        {{- with .Values.tlsSecret }}
        - name: tls
          {{ include "tristream.secret" . }}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
{{- end }}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "tristream.labels" (list . "node") | nindent 4 }}
spec:
  # `maxUnavailable: 1` would not count a StatefulSet whose pod is missing, and then allow a second eviction.
  minAvailable: 2
  selector:
    matchLabels: {{- include "tristream.labels" (list . "node") | nindent 6 }}
