{{- if and (or .Values.bootstrap.enabled (.Values.standby).from) .Values.replicaCount (lt (int .Values.replicaCount) (int .Values.bootstrap.replicas)) }}
{{- fail "replicaCount is below bootstrap.replicas: each replica of a shard needs its own pod" }}
{{- end }}
{{ include "quorate.statefulSet" . }}

{{- /* readers.yaml uses this template too. */}}
{{- define "quorate.statefulSet" }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.secretName) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorate.setName" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "quorate.setName" . }}-nodes
  replicas: {{ if .isReader }}{{ .Values.readers.count }}{{ else }}{{ .Values.replicaCount }}{{ end }}
  # No pod is ready without a quorum, so the first one must not block the others.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.updateStrategy | default "RollingUpdate" }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      {{- include "quorate.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.selectorLabels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "quorate.podSettings" . | nindent 6 }}
      {{- with .Values.tls.secretName }}
      volumes:
        {{- include "quorate.tlsVolume" . | nindent 8 }}
      {{- end }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.podAntiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "quorate.selectorLabels" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "quorate.selectorLabels" . | nindent 20 }}
          {{- end }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "quorate.selectorLabels" . | nindent 14 }}
        {{- end }}
      containers:
        - name: quorate
          {{- include "quorate.containerSettings" . | nindent 10 }}
          args: [server{{ if .isReader }}, --role=reader{{ end }}]
          env:
            {{- include "quorate.environment" . | nindent 12 }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: grpc, containerPort: 7400 }
            - { name: raft, containerPort: 7401 }
            - { name: http, containerPort: 7402 }
            - { name: redis-cluster, containerPort: 7379 }
            - { name: redis, containerPort: 6379 }
          # /healthz does not depend on a quorum, so the loss of other pods never restarts this one.
          startupProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # /readyz fails until a restarted node has caught up, which paces a rolling update.
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 3
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /data
            {{- if .Values.tls.secretName }}
            - name: tls
              mountPath: /etc/quorate/tls
              readOnly: true
            {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.persistence.size }}
{{- end }}
