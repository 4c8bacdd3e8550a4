{{- if and .Values.maintenance .Values.backup.claimName }}
# Provides the backup files for a restore. The nodes' pods do not mount the volume, because they
# could not start if it is ReadWriteOnce, in another zone or lost.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-backup
  labels:
    {{- include "highwater.labels" . | nindent 4 }}
spec:
  replicas: 1
  # The old pod must release the volume before a new one can mount it.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- include "highwater.labels" . | nindent 6 }}
      app.kubernetes.io/component: backup-reader
  template:
    metadata:
      labels:
        {{- include "highwater.labels" . | nindent 8 }}
        app.kubernetes.io/component: backup-reader
        {{- include "highwater.podLabels" . | indent 8 }}
    spec:
      {{- include "highwater.pod" . | nindent 6 }}
      # As process 1, sleep ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      containers:
        - {{ include "highwater.container" . | indent 10 | trim }}
          command: [sleep, infinity]
          volumeMounts:
            - name: backups
              mountPath: /backups
              readOnly: true
      volumes:
        - name: backups
          persistentVolumeClaim:
            claimName: {{ quote .Values.backup.claimName }}
{{- end }}
