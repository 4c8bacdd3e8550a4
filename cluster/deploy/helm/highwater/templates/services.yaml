# The address for clients. It leads to the ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "highwater.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  ipFamilyPolicy: {{ if .Values.ipv6 }}PreferDualStack{{ else }}SingleStack{{ end }}
  selector:
    {{- include "highwater.nodeLabels" . | nindent 4 }}
  ports:
    - name: https
      port: 7101
      targetPort: https
---
# Gives each pod its DNS name. Nodes must reach each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels:
    {{- include "highwater.nodeLabels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "highwater.nodeLabels" . | nindent 4 }}
  ports:
    - name: https
      port: 7101
      targetPort: https
    - name: peer
      port: 7201
      targetPort: peer
