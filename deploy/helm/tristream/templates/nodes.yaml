{{- if gt (len .Release.Name) 47 }}
{{- fail "the release name must have at most 47 characters, because the names of pods derive from it" }}
{{- end }}
{{- range $az, $zone := .Values.zones }}
{{- $_ := required (printf "zones.%s is required: the value of %s on this zone's machines" $az $.Values.zoneLabel) $zone }}
{{- end }}
{{- if ne (values .Values.zones | uniq | len) 3 }}
{{- fail "zones must name three different zones, or the loss of one would stop the cluster" }}
{{- end }}
{{- if not (or .Values.clusterSecret .Values.open) }}
{{- fail "set clusterSecret to require keys, or open=true to let every pod read, write and delete streams" }}
{{- end }}
{{- if and .Release.IsInstall .Values.clusterSecret (not (or .Values.tlsSecret .Values.allowPlainHttp)) }}
{{- fail "a cluster with clusterSecret serves AWS calls only over TLS: set tlsSecret, or allowPlainHttp=true" }}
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
              case $POD_IP in *:*) any='[::]' ;; *) any=0.0.0.0 ;; esac
              export TRISTREAM_KINESIS_LISTEN="${TRISTREAM_KINESIS_LISTEN-$any:4567}"
              export TRISTREAM_PEER_LISTEN="${TRISTREAM_PEER_LISTEN-$any:5567}"
              {{- if .Values.tlsSecret }}
              export TRISTREAM_TLS_LISTEN="${TRISTREAM_TLS_LISTEN-$any:6567}"
              {{- end }}
              {{- if (.Values.proxy).enabled }}
              export TRISTREAM_PROXY_LISTEN="${TRISTREAM_PROXY_LISTEN-$any:4560}"
              {{- end }}
              ordinal=${POD_NAME##*-}
              [ "$ordinal" = 0 ] || set -- --name "{{ $az }}-$ordinal" --advertise "$POD_ADDRESSES"
              exec tristream node --join "$@"
          env:
            {{- /* Server-side apply refuses a name that occurs twice. The last one wins. */}}
            {{- $env := concat (include "tristream.nodeEnv" (list . $az) | fromYamlArray) (.Values.env | default list) }}
            {{- $last := dict }}
            {{- range $index, $it := $env }}
            {{- $_ := set $last $it.name $index }}
            {{- if has (kindOf $it.value) (list "bool" "int64" "float64") }}
            {{- $_ := set $it "value" (toJson $it.value) }}
            {{- end }}
            {{- end }}
            {{- /* A value can refer only to earlier variables, so a repeated POD_NAME must not move behind POD_ADDRESSES. */}}
            {{- range $isReference := list true false }}
            {{- range $index, $it := $env }}
            {{- if and (eq $index (get $last $it.name)) (eq $isReference (hasKey $it "valueFrom")) }}
            - {{ toJson $it }}
            {{- end }}
            {{- end }}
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
            periodSeconds: 2
            # The response takes over 2 s while another node hangs.
            timeoutSeconds: 5
            # Copying a volume may take days, and a restart would not help.
            failureThreshold: 2000000
          # A node that lags later, or receives replicas, keeps its clients. One stuck shard would fail plain /readyz on all nodes.
          readinessProbe:
            httpGet: { path: "/readyz?node", port: kinesis }
            periodSeconds: 2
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
            {{- if .Values.storageKeySecret }}
            - { name: storage-key, mountPath: /etc/tristream/storage, readOnly: true }
            {{- end }}
            {{- if .Values.tlsSecret }}
            - { name: tls, mountPath: /etc/tristream/tls, readOnly: true }
            {{- end }}
      {{- if or .Values.clusterSecret .Values.storageKeySecret .Values.tlsSecret }}
      volumes:
        {{- with .Values.clusterSecret }}
        - name: secrets
          {{ include "tristream.secret" . }}
        {{- end }}
        {{- with .Values.storageKeySecret }}
        - name: storage-key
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
