{{- if (.Values.backup).to }}
{{- $backup := .Values.backup }}
{{- if ne (hasPrefix "s3://" $backup.to) (empty $backup.claimName) }}
{{- fail "backup.to must be s3://BUCKET/PATH without backup.claimName, or the path at which to mount that claim" }}
{{- end }}
{{- $tls := $backup.tlsSecretName | default .Values.tls.secretName }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "quorate.name" . }}-backup
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  replicas: {{ min 1 .Values.replicaCount }}
  # The old pod must release its volume before the new one can start.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate-backup
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  template:
    metadata:
      # With the labels of a node, the Services and the disruption budget would select this pod.
      labels:
        app.kubernetes.io/name: quorate-backup
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
    spec:
      {{- include "quorate.podSettings" . | nindent 6 }}
      containers:
        - name: backup
          {{- include "quorate.containerSettings" . | nindent 10 }}
          args:
            - backup
            - run
            - {{ quote $backup.to }}
            {{- range $name, $value := pick $backup "every" "keep" "keepDaily" "rate" }}
            {{- with toString $value }}
            - {{ printf "--%s=%s" (kebabcase $name) . | quote }}
            {{- end }}
            {{- end }}
          env:
            - name: QUORATE_ENDPOINTS
              value: {{ include "quorate.seeds" . | quote }}
            {{- if $tls }}
            - name: QUORATE_TLS
              value: /etc/quorate/tls
            {{- end }}
            {{- with get .Values.options "tls-name" }}
            - name: QUORATE_TLS_NAME
              value: {{ quote . }}
            {{- end }}
          {{- with $backup.envSecretName }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          resources:
            {{- toYaml $backup.resources | nindent 12 }}
          volumeMounts:
            {{- if $tls }}
            - { name: tls, mountPath: /etc/quorate/tls, readOnly: true }
            {{- end }}
            {{- if $backup.claimName }}
            - { name: backups, mountPath: {{ quote $backup.to }} }
            {{- end }}
      volumes:
        {{- with $tls }}
        {{- include "quorate.tlsVolume" . | nindent 8 }}
        {{- end }}
        {{- with $backup.claimName }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ quote . }} }
        {{- end }}
{{- end }}
