{{- if .Values.restart.enabled }}
{{- $name := printf "%s-restart" .Release.Name }}
{{- $sets := list }}
{{- $pods := include "tristream.pods" . | splitList " " }}
{{- range $az, $_ := .Values.zones }}
{{- $sets = append $sets (printf "%s-%s" $.Release.Name $az) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "tristream.labels" (list . "restart") | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "tristream.labels" (list . "restart") | nindent 4 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: {{ toJson $sets }} }
  - { apiGroups: [""], resources: [pods], verbs: [get], resourceNames: {{ toJson $pods }} }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "tristream.labels" (list . "restart") | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{- include "tristream.labels" (list . "restart") | nindent 4 }}
  annotations:
    helm.sh/hook: post-upgrade,post-rollback
    # A failed job stays, for its log.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{- include "tristream.labels" (list . "restart") | nindent 8 }}
    spec:
      {{- include "tristream.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      containers:
        - name: restart
          image: {{ required "restart.image is required: an image with sh and kubectl, for the job that restarts the nodes after an upgrade" .Values.restart.image | quote }}
          command:
            - sh
            - -c
            - | {{- .Files.Get "files/restart.sh" | nindent 14 }}
            - restart.sh
          args: {{ concat (list .Release.Namespace (int .Values.restart.timeoutSeconds | toString)) $pods | toJson }}
          env:
            # For the cache of kubectl.
            - { name: HOME, value: /tmp }
            - { name: NODES_DOMAIN, value: {{ include "tristream.domain" . | quote }} }
          {{ include "tristream.resources" (list .Values.restart "50m" "64Mi" "256Mi") }}
          {{- include "tristream.container" . | nindent 10 }}
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: tmp, emptyDir: {} }
{{- end }}
