{{ include "quorate.services" . }}

{{- /* readers.yaml uses this template too. */}}
{{- define "quorate.services" -}}
# Gives each pod the name that it advertises. Pods must find each other before they can be ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.setName" . }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selectorLabels" . | nindent 4 }}
  ports:
    - { name: grpc, port: 7400, targetPort: grpc }
    - { name: raft, port: 7401, targetPort: raft }
    - { name: http, port: 7402, targetPort: http }
    - { name: redis-cluster, port: 7379, targetPort: redis-cluster }
---
# Sends clients to a ready pod.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.setName" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
    app.kubernetes.io/component: clients
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "quorate.selectorLabels" . | nindent 4 }}
  ports:
    - { name: grpc, port: 7400, targetPort: grpc }
    - { name: http, port: 7402, targetPort: http }
    - { name: redis-cluster, port: 7379, targetPort: redis-cluster }
    - { name: redis, port: 6379, targetPort: redis }
{{- end }}
