{{- /* Deleting the CronJob also deletes its pods, which frees the volume for the backup reader. */}}
{{- if and .Values.backup.enabled (not .Values.maintenance) }}
{{- $token := .Values.backup.tokenSecret | default (printf "%s-backup" .Release.Name) }}
{{- $keep := required "backup.keep is required if backups are enabled" .Values.backup.keep }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels:
    {{- include "highwater.labels" . | nindent 4 }}
spec:
  schedule: {{ required "backup.schedule is required if backups are enabled" .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A stuck Job would block all later ones.
      activeDeadlineSeconds: 1800
      template:
        metadata:
          labels:
            {{- include "highwater.labels" . | nindent 12 }}
            app.kubernetes.io/component: backup
            {{- include "highwater.podLabels" . | indent 12 }}
        spec:
          {{- include "highwater.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - {{ include "highwater.container" . | indent 14 | trim }}
              command: [sh, -ec]
              # Each release has its own directory, so releases can share a volume.
              args:
                - |
                  directory=/backups/{{ .Release.Name }}
                  mkdir -p "$directory"
                  cd "$directory"
                  highwater backup "$(date -u +%Y%m%dT%H%M%S.%3NZ).backup"
                  ls -r [0-9]*Z.backup | tail -n +{{ add1 $keep }} | xargs -r rm
              volumeMounts:
                - name: backups
                  mountPath: /backups
                {{- include "highwater.secretMounts" . | nindent 16 }}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ required "backup.claimName is required if backups are enabled" .Values.backup.claimName | quote }}
            {{- include "highwater.secretVolume" (list "tls" (include "highwater.tlsSecret" .) (dict "ca.crt" "ca.crt")) | nindent 12 }}
            {{- include "highwater.secretVolume" (list "auth" $token (dict "token" "token")) | nindent 12 }}
{{- end }}
