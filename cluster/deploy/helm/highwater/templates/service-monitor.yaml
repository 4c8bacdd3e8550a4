{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "highwater.labels" . | fromYaml | merge (.Values.serviceMonitor.labels | default dict | deepCopy) | toYaml | nindent 4 }}
spec:
  # The alert rules need one job per cluster, with every node as a target.
  selector:
    matchLabels:
      {{- include "highwater.nodeLabels" . | nindent 6 }}
  endpoints:
    - port: https
      scheme: https
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        credentials:
          name: {{ .Values.serviceMonitor.tokenSecret | default (printf "%s-metrics" .Release.Name) | quote }}
          key: token
      tlsConfig:
        serverName: {{ include "highwater.serviceHost" . }}
        ca:
          secret:
            name: {{ include "highwater.tlsSecret" . | quote }}
            key: ca.crt
      relabelings:
        - targetLabel: job
          replacement: {{ .Release.Namespace }}/{{ .Release.Name }}
        # Unlike its IP address, a pod's name survives a restart.
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
{{- end }}
