{{- /* One pod has access to the backup location. It takes backups, or runs the agent of a standby. */}}
{{- $standby := .Values.standby | default dict }}
{{- $backup := .Values.backup | default dict }}
{{- $role := "backup" }}
{{- $locationKey := "to" }}
{{- if $standby.from }}
{{- $role = "standby" }}
{{- $locationKey = "from" }}
{{- /* The agent uses the nodes' certificate, because a user's would make that user the administrator. */}}
{{- $backup = omit $backup "tlsSecretName" "paused" }}
{{- $_ := set $backup "to" $standby.from }}
{{- $_ := set $backup "claimName" $standby.claimName }}
{{- end }}
{{- if $backup.to }}
{{- if ne (hasPrefix "s3://" $backup.to) (empty $backup.claimName) }}
{{- fail (printf "%s.%s must be s3://BUCKET/PATH without %s.claimName, or the path at which to mount that claim" $role $locationKey $role) }}
{{- end }}
{{- $needsTmp := true }}
{{- range $backup.extraVolumeMounts }}
{{- $needsTmp = and $needsTmp (ne .mountPath "/tmp") }}
{{- end }}
{{- $tls := $backup.tlsSecretName | default .Values.tls.secretName }}
{{- /* After `helm upgrade --reuse-values`, values that an older chart lacked are missing. */}}
{{- $account := $backup.serviceAccount | default dict }}
{{- $accountName := $account.name }}
{{- if $account.create }}
{{- $accountName = $accountName | default (printf "%s-backup" (include "quorate.name" .)) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $accountName }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  {{- with $account.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
# EKS mounts a token of its own for AWS. The pod needs none for the Kubernetes API.
automountServiceAccountToken: false
---
{{- else if $account.annotations }}
{{- fail "backup.serviceAccount.annotations needs backup.serviceAccount.create" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "quorate.name" . }}-{{ $role }}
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
      app.kubernetes.io/name: quorate-{{ $role }}
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  template:
    metadata:
      # With the labels of a node, the Services and the disruption budget would select this pod.
      labels:
        app.kubernetes.io/name: quorate-{{ $role }}
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
      annotations:
        # EKS reads the account's role only when it creates a pod, so a new role must replace the pod.
        checksum/service-account: {{ toJson $account | sha256sum | quote }}
        {{- with $backup.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "quorate.podSettings" . | nindent 6 }}
      {{- with $accountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- if $backup.paused }}
      # As process 1, sleep ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      {{- end }}
      containers:
        - name: {{ $role }}
          {{- include "quorate.containerSettings" . | nindent 10 }}
          {{- if $backup.paused }}
          command: [sleep, infinity]
          {{- else if $standby.from }}
          args:
            - standby
            - follow
            - {{ quote $standby.from }}
            - --replicas={{ .Values.bootstrap.replicas }}
            # An agent without this option would keep the delay that an earlier one has stored.
            - --delay={{ $standby.delay | default "0s" }}
            {{- with $standby.shards }}
            - --shards={{ . }}
            {{- end }}
            # Kubernetes would keep restarting an agent that exits after the promotion.
            - --idle-after-promotion
          {{- else }}
          args:
            - backup
            - run
            - {{ quote $backup.to }}
            {{- range $name, $value := pick $backup "every" "keep" "keepDaily" "pointEvery" "rate" }}
            {{- with toString $value }}
            - {{ printf "--%s=%s" (kebabcase $name) . | quote }}
            {{- end }}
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
            {{- with $backup.extraEnv }}
            {{- toYaml . | nindent 12 }}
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
            - { name: backups, mountPath: {{ quote $backup.to }}{{ if $standby.from }}, readOnly: true{{ end }} }
            {{- end }}
            {{- with $backup.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            {{- if $needsTmp }}
            - { name: quorate-tmp, mountPath: /tmp }
            {{- end }}
      volumes:
        {{- with $backup.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with $tls }}
        {{- include "quorate.tlsVolume" . | nindent 8 }}
        {{- end }}
        {{- with $backup.claimName }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ quote . }}{{ if $standby.from }}, readOnly: true{{ end }} }
        {{- end }}
        {{- if $needsTmp }}
        # Restore points are merged in temporary files, and the root file system is read-only.
        - { name: quorate-tmp, emptyDir: {} }
        {{- end }}
{{- end }}
