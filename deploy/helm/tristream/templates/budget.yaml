{{- $pods := include "tristream.pods" . | splitList " " }}
# A lagging node stays ready, so that it keeps its clients. This pod is not ready in its place, which stops evictions.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-guard
  labels: {{- include "tristream.labels" (list . "guard") | nindent 4 }}
spec:
  replicas: 1
  # The nodes' own probes have then passed too, when `helm install --wait` returns.
  minReadySeconds: 5
  # An upgrade then deletes the pods that have given way.
  revisionHistoryLimit: 0
  # Two guards would allow two evictions, so there is no surge. The budget does not count a guard that is stopping.
  # `Recreate` would stall while a pod that has given way still exists.
  strategy: { type: RollingUpdate, rollingUpdate: { maxSurge: 0, maxUnavailable: 1 } }
  selector:
    matchLabels: {{- include "tristream.labels" (list . "guard") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tristream.labels" (list . "guard") | nindent 8 }}
    spec:
      {{- include "tristream.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      shareProcessNamespace: true
      containers:
        - name: guard
          image: {{ include "tristream.image" . | quote }}
          command:
            - bash
            - -c
            - {{ .Files.Get "files/give-way.sh" | quote }}
            - give-way.sh
            {{- range $pods }}
            - {{ . }}.{{ include "tristream.domain" $ }}
            {{- end }}
          readinessProbe:
            exec:
              command:
                - bash
                - -c
                - {{ .Files.Get "files/guard.sh" | quote }}
                - guard.sh
                {{- range $pods }}
                - {{ printf "%s.%s:4567" . (include "tristream.domain" $) | quote }}
                {{- end }}
            periodSeconds: 5
            timeoutSeconds: 15
            failureThreshold: 1
          {{- /* See give-way.sh. The request would default to the limit, which a kubelet that tracks no storage cannot meet. */}}
          {{- $storage := dict "requests" (dict "ephemeral-storage" "0") "limits" (dict "ephemeral-storage" "1Mi") }}
          {{- $guard := mergeOverwrite (dict "resources" $storage) (.Values.guard | default dict) }}
          {{ include "tristream.resources" (list $guard "10m" "32Mi" "256Mi") }}
          {{- include "tristream.container" . | nindent 10 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "tristream.labels" (list . "node") | nindent 4 }}
spec:
  # All but one of the nodes and the guard. `maxUnavailable: 1` would not count a StatefulSet whose pod is missing, and
  # then allow a second eviction.
  minAvailable: {{ len $pods }}
  selector:
    matchLabels:
      app.kubernetes.io/name: tristream
      app.kubernetes.io/instance: {{ quote .Release.Name }}
    matchExpressions:
      - { key: app.kubernetes.io/component, operator: In, values: [node, guard] }
