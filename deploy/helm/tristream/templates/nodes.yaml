{{- if gt (len .Release.Name) 47 }}
{{- fail "the release name must have at most 47 characters, because the names of pods derive from it" }}
{{- end }}
{{- $nodes := list }}
{{- range $az, $zone := .Values.zones }}
{{- $_ := required (printf "zones.%s is required: the value of %s on this zone's machines" $az $.Values.zoneLabel) $zone }}
{{- $host := include "tristream.host" (list $ $az) }}
{{- $nodes = append $nodes (printf "%s=%s:5567/%s:4567" $az $host $host) }}
{{- end }}
{{- if ne (values .Values.zones | uniq | len) 3 }}
{{- fail "zones must name three different zones, or the loss of one would stop the cluster" }}
{{- end }}
{{- $count := include "tristream.nodesPerZone" . | int }}
{{- /* A node exits when it has been removed, so a ready pod is still a member. `helm template` finds no pods. */}}
{{- range $az, $_ := .Values.zones }}
{{- $set := lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-%s" $.Release.Name $az) }}
{{- range $ordinal := untilStep $count (dig "spec" "replicas" 0 $set | int) 1 }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%s-%d" $.Release.Name $az $ordinal) }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "%s is still a node of the cluster: run `tristream node remove %s-%d` before you lower nodesPerZone" $pod.metadata.name $az $ordinal) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- /* `helm upgrade --reuse-values` from an older chart leaves the value unset. */}}
{{- $archive := .Values.archive | default dict }}
{{- if values $archive | compact }}
{{- $_ := required "archive.url is required with the other values of archive" $archive.url }}
{{- $_ := required "archive.keySecret or archive.serviceAccountName is required" (or $archive.keySecret $archive.serviceAccountName) }}
{{- end }}
{{- $domain := include "tristream.domain" . }}
{{- range $az, $zone := .Values.zones }}
{{- with $ }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-{{ $az }}
  labels: {{- include "tristream.labels" (list . "node") | nindent 4 }}
spec:
  # The template does not depend on this number, so a change restarts no pod.
  replicas: {{ $count }}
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
      {{- with $archive.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      nodeSelector:
        {{ quote .Values.zoneLabel }}: {{ quote $zone }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "tristream.labels" (list . "node") | nindent 20 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      containers:
        - name: node
          image: {{ include "tristream.image" . | quote }}
          # Pod 0 is named after its zone, and founds the cluster. Pod N joins it as ZONE-N.
          command:
            - sh
            - -c
            - |
              ordinal=${POD_NAME##*-}
              [ "$ordinal" = 0 ] || set -- --name "{{ $az }}-$ordinal" --advertise "$POD_ADDRESSES"
              exec tristream node --join "$@"
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_ADDRESSES, value: "$(POD_NAME).{{ $domain }}:5567/$(POD_NAME).{{ $domain }}:4567" }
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
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - { name: kinesis, containerPort: 4567 }
            - { name: peer, containerPort: 5567 }
            {{- if .Values.tlsSecret }}
            - { name: tls, containerPort: 6567 }
            {{- end }}
          # The disruption budget counts a restarted node only once it is whole.
          startupProbe:
            httpGet: { path: "/readyz?whole", port: kinesis }
            periodSeconds: 5
            # The response takes over 2 s while another node hangs.
            timeoutSeconds: 5
            # Copying a volume may take days, and a restart would not help.
            failureThreshold: 1000000
          # A node that lags later, or receives replicas, keeps its clients.
          readinessProbe:
            httpGet: { path: /readyz, port: kinesis }
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    name={{ $az }}-${POD_NAME##*-}
                    exec tristream drain "${name%-0}" --timeout {{ sub .Values.terminationGracePeriodSeconds 30 }}s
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
