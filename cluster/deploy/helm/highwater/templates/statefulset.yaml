{{- if eq (toString .Values.enabled) "false" }}
{{- fail (printf "enabled=false needs \"condition: %s.enabled\" in the dependencies of a parent chart" .Chart.Name) }}
{{- end }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,44}$" .Release.Name) }}
{{- fail "the release name must start with a letter, and have at most 45 letters, digits and hyphens" }}
{{- end }}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "replicas" 0 }}
{{- if le (mul 2 .Values.replicas) (int64 $current) }}
{{- fail "removing a majority of the pods would lose the quorum; scale to 5 replicas first" }}
{{- end }}
{{- $host := printf "$(POD_NAME).%s" (include "highwater.podDomain" .) }}
{{- /* [::] also accepts IPv4, but a node cannot listen on it if the kernel has IPv6 disabled. */}}
{{- $wildcard := "0.0.0.0" }}
{{- if .Values.ipv6 }}
{{- $wildcard = "[::]" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "highwater.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  # No pod is ready without a quorum, so pods must not wait for each other.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "highwater.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "highwater.nodeLabels" . | nindent 8 }}
        {{- include "highwater.podLabels" . | indent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "highwater.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          {{- $selector := dict "matchLabels" (include "highwater.nodeLabels" . | fromYaml) }}
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $term }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $term }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {{ toJson $selector }}
      {{- /* In maintenance mode, sleep is process 1 and ignores SIGTERM. */}}
      terminationGracePeriodSeconds: {{ ternary 1 (add .Values.drainDelaySeconds 30) .Values.maintenance }}
      containers:
        - {{ include "highwater.container" . | indent 10 | trim }}
          {{- if .Values.maintenance }}
          command: [sleep, infinity]
          {{- else }}
          command: [highwater, serve]
          args:
            - --auto-join
            - --join={{ include "highwater.urls" . }}
            - --data-dir=/data
            - --listen={{ $wildcard }}:7101
            - --peer-listen={{ $wildcard }}:7201
            - --advertise={{ $host }}:7101
            - --peer-advertise={{ $host }}:7201
            - --tls-cert=/etc/highwater/tls/tls.crt
            - --tls-key=/etc/highwater/tls/tls.key
            - --admin-token-file=/etc/highwater/auth/token
            - --cluster-secret-file=/etc/highwater/auth/cluster.secret
            - --drain-delay={{ .Values.drainDelaySeconds }}s
            {{- range include "highwater.list" .Values.extraArgs | fromJsonArray }}
            - {{ quote . }}
            {{- end }}
          startupProbe:
            httpGet: {scheme: HTTPS, port: https, path: /livez}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
            # This paces a rolling update. Kubernetes can ignore minReadySeconds under Parallel.
            successThreshold: 3
          {{- end }}
          ports:
            - name: https
              containerPort: 7101
            - name: peer
              containerPort: 7201
          volumeMounts:
            - name: data
              mountPath: /data
            {{- include "highwater.secretMounts" . | nindent 12 }}
            {{- if .Values.maintenance }}
            # Inspecting or backing up a data directory works on a temporary copy.
            - name: tmp
              mountPath: /tmp
            {{- end }}
      volumes:
        {{- $files := dict "ca.crt" "ca.crt" "tls.crt" "tls.crt" "tls.key" "tls.key" }}
        {{- include "highwater.secretVolume" (list "tls" (include "highwater.tlsSecret" .) $files) | nindent 8 }}
        {{- $files = dict "admin.token" "token" "cluster.secret" "cluster.secret" }}
        {{- include "highwater.secretVolume" (list "auth" (include "highwater.authSecret" .) $files) | nindent 8 }}
        {{- if .Values.maintenance }}
        - name: tmp
          emptyDir: {}
        {{- end }}
  # By default, Kubernetes retains these claims after a scale-down and after an uninstall.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
