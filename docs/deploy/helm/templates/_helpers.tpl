{{/* The name of the StatefulSet. Kubernetes appends 11 characters to it in a label of at most 63. */}}
{{- define "quorate.name" -}}
{{- $name := ternary .Release.Name (printf "%s-quorate" .Release.Name) (contains "quorate" .Release.Name) -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/*
The templates of the StatefulSet and its Services run a second time for the read replicas, with
`isReader` in their context. This is the name of the StatefulSet that the context describes.
*/}}
{{- define "quorate.setName" -}}
{{- if .isReader -}}
{{ include "quorate.name" . | trunc 45 | trimSuffix "-" }}-reader
{{- else -}}
{{ include "quorate.name" . }}
{{- end -}}
{{- end -}}

{{/* The domain of the headless Service, in which each pod has a stable name. */}}
{{- define "quorate.nodesDomain" -}}
{{ include "quorate.setName" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* Read replicas have another name, so the voters' Services and disruption budget do not select them. */}}
{{- define "quorate.selectorLabels" -}}
app.kubernetes.io/name: quorate{{ if .isReader }}-reader{{ end }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "quorate.labels" -}}
{{ include "quorate.selectorLabels" . }}
app.kubernetes.io/version: {{ .Values.image.tag | default .Chart.AppVersion | splitList "@" | first | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{/* The seeds are the first pods. The list does not grow beyond three, so scaling restarts no pod. */}}
{{- define "quorate.seeds" -}}
{{- $seeds := list -}}
{{- range until (int (min .Values.replicaCount (max 3 .Values.bootstrap.replicas))) -}}
{{- $seeds = append $seeds (printf "%s-%d.%s" (include "quorate.name" $) . (include "quorate.nodesDomain" $)) -}}
{{- end -}}
{{- join "," $seeds -}}
{{- end -}}

{{/* The server options as environment variables. The value `options` overrides the chart's own. */}}
{{- define "quorate.environment" -}}
{{- $name := include "quorate.setName" . -}}
{{- $voters := dict "Values" .Values "Release" .Release -}}
{{- $service := printf "%s.%s" $name .Release.Namespace -}}
{{- $hosts := list $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) -}}
{{- $options := dict
  "cluster-id" (.Values.clusterId | default (include "quorate.name" .))
  "expect-cluster" .Values.expectCluster
  "seeds" (include "quorate.seeds" $voters)
  "advertise-host" (printf "$(POD_NAME).%s" (include "quorate.nodesDomain" .))
  "zone" "$(POD_ZONE)"
  "listen-host" "::"
  "redis-plain-address" "[::]:6379"
  "http-allowed-hosts" (concat $hosts .Values.httpAllowedHosts | join ",")
  "data-directory" "/data"
  "engine-memory-mib" "auto"
  "stop-delay-ms" .Values.stopDelayMs
-}}
{{- if .Values.tls.secretName -}}
{{- $_ := set $options "tls" "/etc/quorate/tls" -}}
{{- end -}}
{{- if .Values.insecure -}}
{{- $_ := set $options "insecure" true -}}
{{- else if not .Values.tls.secretName -}}
{{- fail "set tls.secretName, or set insecure=true to let anyone who reaches a pod read and change everything. To upgrade a release without TLS, set insecure=true" -}}
{{- end -}}
{{- if and .Values.bootstrap.enabled (not .isReader) (not (.Values.standby).from) -}}
{{- $_ := set $options "bootstrap" true -}}
{{- $_ := set $options "bootstrap-shards" .Values.bootstrap.shards -}}
{{- $_ := set $options "bootstrap-replicas" .Values.bootstrap.replicas -}}
{{- if .Values.tls.secretName -}}
{{- $_ := set $options "bootstrap-admin" .Values.bootstrap.admin -}}
{{- end -}}
{{- end -}}
{{- range $flag, $value := .Values.options -}}
{{- $_ := set $options $flag $value -}}
{{- end -}}
{{- if .isReader -}}
{{- $options = omit $options "instances" "priority" -}}
{{- end -}}
- name: POD_NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
# From version 1.35, Kubernetes copies this label from the machine. Without it, the variable is empty.
- name: POD_ZONE
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['topology.kubernetes.io/zone']
{{- range $flag, $value := $options }}
{{- /* toJson keeps a large number out of scientific notation. */}}
{{- with ternary $value (toJson $value) (kindIs "string" $value) }}
- name: QUORATE_{{ $flag | replace "-" "_" | upper }}
  value: {{ quote . }}
{{- end }}
{{- end }}
{{- end -}}

{{/* What all pods of the chart have in common. */}}
{{- define "quorate.podSettings" -}}
automountServiceAccountToken: false
# Service links would add QUORATE_* variables, which could be taken for options.
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The volume with the certificate. The argument is the name of its Secret. */}}
{{- define "quorate.tlsVolume" -}}
- name: tls
  secret:
    secretName: {{ quote . }}
    # This is 0440: the files belong to root and to the pod's fsGroup.
    defaultMode: 288
{{- end -}}

{{- define "quorate.containerSettings" -}}
image: "{{ required "image.repository is required: build the image, and push it to your registry" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities:
    drop: [ALL]
terminationMessagePolicy: FallbackToLogsOnError
{{- end -}}
