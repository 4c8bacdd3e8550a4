{{/* The labels of every object. They are also selectors, so they must not change in an upgrade. */}}
{{- define "highwater.labels" -}}
app.kubernetes.io/name: highwater
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects only the nodes' pods. */}}
{{- define "highwater.nodeLabels" -}}
{{ include "highwater.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* The user's labels for all pods. They cannot replace the labels that selectors use. */}}
{{- define "highwater.podLabels" -}}
{{- range $name, $value := omit (.Values.podLabels | default dict) "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component" }}
{{ quote $name }}: {{ quote $value }}
{{- end }}
{{- end }}

{{/*
A list value as JSON. Helm parses NAME={} on its command line as [""], which becomes an empty list.
Other empty strings remain, because one can be the value of a flag.
*/}}
{{- define "highwater.list" -}}
{{ deepEqual . (list "") | ternary list . | toJson }}
{{- end }}

{{- define "highwater.serviceHost" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The domain under which each pod has its name. */}}
{{- define "highwater.podDomain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The URLs of the first 3 pods. They exist at every size, so scaling changes no pod. */}}
{{- define "highwater.urls" -}}
{{- range $ordinal := until 3 -}}
{{ if $ordinal }},{{ end }}https://{{ $.Release.Name }}-{{ $ordinal }}.{{ include "highwater.podDomain" $ }}:7101
{{- end }}
{{- end }}

{{- define "highwater.authSecret" -}}
{{ .Values.authSecret | default (printf "%s-auth" .Release.Name) }}
{{- end }}

{{- define "highwater.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" .Release.Name) }}
{{- end }}

{{/* The settings that all pods share. */}}
{{- define "highwater.pod" -}}
{{- /* An upgrade with --reuse-values from an older chart has no userId. */ -}}
{{- $user := ternary .Values.userId 7101 (hasKey .Values "userId") -}}
automountServiceAccountToken: false
# Service links would add variables such as HIGHWATER_PORT.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- with $user }}
  runAsUser: {{ int64 . }}
  runAsGroup: {{ int64 . }}
  fsGroup: {{ int64 . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with include "highwater.list" .Values.image.pullSecrets | fromJsonArray }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with include "highwater.list" .Values.tolerations | fromJsonArray }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The settings that all containers share. The variables configure the CLI. */}}
{{- define "highwater.container" -}}
name: highwater
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{ toJson .Values.resources }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
env:
  - name: POD_NAME
    valueFrom:
      fieldRef:
        fieldPath: metadata.name
  - name: HIGHWATER_URL
    value: {{ include "highwater.urls" . }}
  - name: HIGHWATER_CA_CERT
    value: /etc/highwater/tls/ca.crt
  - name: HIGHWATER_TOKEN_FILE
    value: /etc/highwater/auth/token
{{- end }}

{{- define "highwater.secretMounts" -}}
- name: tls
  mountPath: /etc/highwater/tls
  readOnly: true
- name: auth
  mountPath: /etc/highwater/auth
  readOnly: true
{{- end }}

{{/*
A Secret volume. Takes the volume's name, the Secret's name, and a map from keys to file names.
Highwater rejects secret files with the default mode, 0644.
*/}}
{{- define "highwater.secretVolume" -}}
- name: {{ index . 0 }}
  secret:
    secretName: {{ index . 1 | quote }}
    defaultMode: 288 # 0440
    items:
      {{- range $key, $path := index . 2 }}
      - key: {{ $key }}
        path: {{ $path }}
      {{- end }}
{{- end }}
