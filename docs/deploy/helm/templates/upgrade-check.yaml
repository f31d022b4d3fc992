{{- $name := include "quorate.name" . }}
{{- /* Tools that only render the chart would run the hook before the first installation too. */}}
{{- if and .Release.IsUpgrade .Values.replicaCount (ne (toString .Values.updateStrategy) "OnDelete") }}
{{- /* A cluster that was scaled to zero has no pod to protect, and none that could answer. */}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 1 }}
# A rolling update stops the last pod even while an earlier one is down, and ignores the disruption
# budget. So the upgrade fails, before it has changed anything, unless the cluster is healthy.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-is-healthy
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      # With the labels of a node, the Services and the disruption budget would select this pod.
      labels:
        app.kubernetes.io/name: quorate-upgrade-check
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
    spec:
      {{- include "quorate.podSettings" . | nindent 6 }}
      {{- with .Values.tls.secretName }}
      volumes:
        {{- include "quorate.tlsVolume" . | nindent 8 }}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: status
          {{- include "quorate.containerSettings" . | nindent 10 }}
          args: [cluster, status]
          resources:
            requests: { cpu: 100m, memory: 256Mi }
            limits: { memory: 256Mi }
          env:
            - name: QUORATE_ENDPOINTS
              value: {{ include "quorate.seeds" . | replace "," ":7400," }}:7400
          {{- if .Values.tls.secretName }}
            - name: QUORATE_TLS
              value: /etc/quorate/tls
            {{- with get .Values.options "tls-name" }}
            - name: QUORATE_TLS_NAME
              value: {{ quote . }}
            {{- end }}
          volumeMounts:
            - name: tls
              mountPath: /etc/quorate/tls
              readOnly: true
          {{- end }}
{{- end }}
{{- end }}
