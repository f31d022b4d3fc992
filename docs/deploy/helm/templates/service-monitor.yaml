{{ include "quorate.serviceMonitor" . }}

{{- /* readers.yaml uses this template too. */}}
{{- define "quorate.serviceMonitor" }}
{{- if (.Values.serviceMonitor).enabled }}
# Scrapes every pod, ready or not. The job gets the name of the headless Service.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "quorate.setName" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "quorate.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: http
      {{- if .isReader }}
      # The alerts expect one job for each cluster, so the read replicas join that of the voters.
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ include "quorate.name" . }}-nodes }
      {{- end }}
      {{- with .Values.tls.secretName }}
      scheme: https
      tlsConfig:
        serverName: {{ get $.Values.options "tls-name" | default "node.quorate" | quote }}
        ca:
          secret: { name: {{ quote . }}, key: ca.crt }
      {{- end }}
      {{- with .Values.serviceMonitor.tokenSecretName }}
      authorization:
        credentials: { name: {{ quote . }}, key: token }
      {{- end }}
{{- end }}
{{- end }}
