{{- if not .Values.maintenance }}
{{- $keep := list }}
{{- range until (int .Values.replicas) }}
{{- $keep = append $keep (printf "%s-%d.%s:7201" $.Release.Name . (include "highwater.podDomain" $)) }}
{{- end }}
# Removes the members whose pods a scale-down has deleted. It runs after the pods are deleted,
# because a running pod would join again.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-prune
  labels:
    {{- include "highwater.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 4
  # A late retry could remove the members that a later upgrade has added.
  activeDeadlineSeconds: 240
  template:
    metadata:
      labels:
        {{- include "highwater.labels" . | nindent 8 }}
        app.kubernetes.io/component: prune
        {{- include "highwater.podLabels" . | indent 8 }}
    spec:
      {{- include "highwater.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - {{ include "highwater.container" . | indent 10 | trim }}
          command: [highwater, member, prune]
          args:
            - --keep={{ join "," $keep }}
          volumeMounts:
            {{- include "highwater.secretMounts" . | nindent 12 }}
      volumes:
        {{- include "highwater.secretVolume" (list "tls" (include "highwater.tlsSecret" .) (dict "ca.crt" "ca.crt")) | nindent 8 }}
        {{- include "highwater.secretVolume" (list "auth" (include "highwater.authSecret" .) (dict "admin.token" "token")) | nindent 8 }}
{{- end }}
