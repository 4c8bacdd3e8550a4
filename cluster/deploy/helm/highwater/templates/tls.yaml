{{- $secret := include "highwater.tlsSecret" . }}
{{- $service := printf "%s.%s" .Release.Name .Release.Namespace }}
{{- $names := list .Release.Name $service (printf "%s.svc" $service) (include "highwater.serviceHost" .) }}
{{- $names = concat $names (list (printf "*.%s" (include "highwater.podDomain" .)) "localhost") }}
{{- $addresses := list }}
{{- range include "highwater.list" .Values.tls.extraNames | fromJsonArray }}
{{- if regexMatch "^[0-9.]+$|:" . }}
{{- $addresses = append $addresses . }}
{{- else }}
{{- $names = append $names . }}
{{- end }}
{{- end }}
{{- if and .Values.tls.existingSecret .Values.tls.issuerRef }}
{{- fail "set only one of tls.existingSecret and tls.issuerRef" }}
{{- else if .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "highwater.labels" . | nindent 4 }}
spec:
  secretName: {{ $secret }}
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  dnsNames: {{ toJson $names }}
  {{- with $addresses }}
  ipAddresses: {{ toJson . }}
  {{- end }}
{{- else if not .Values.tls.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $secret }}
{{- if dig "metadata" "annotations" "cert-manager.io/certificate-name" "" $existing }}
{{- fail (printf "nothing would renew the certificate from cert-manager; set tls.issuerRef, or delete the Secret %s" $secret) }}
{{- end }}
{{- /*
An upgrade or a reinstall keeps the certificate. A new certificate comes from the same CA, because
clients trust it. Charts up to 0.4.0 discarded the CA's key, so their certificates have no CA Secret.
*/}}
{{- $caSecret := printf "%s-ca" $secret }}
{{- $caData := (lookup "v1" "Secret" .Release.Namespace $caSecret).data }}
{{- $data := $existing.data }}
{{- if not $data }}
{{- if not $caData }}
{{- $new := genCA (printf "%s CA" .Release.Name) 3650 }}
{{- $caData = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
{{- $ca := buildCustomCert (get $caData "tls.crt") (get $caData "tls.key") }}
{{- $certificate := genSignedCert .Release.Name $addresses $names 3650 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $certificate.Cert) "tls.key" (b64enc $certificate.Key) }}
{{- end }}
{{- range $name, $files := dict $secret $data $caSecret $caData }}
{{- if $files }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "highwater.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data: {{ toJson $files }}
{{- end }}
{{- end }}
{{- end }}
