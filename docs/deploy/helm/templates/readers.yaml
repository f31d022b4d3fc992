{{- if (.Values.readers).count }}
{{- /* The read replicas have the values of the voters, with those of `readers` merged over them. */}}
{{- $values := mergeOverwrite (deepCopy (omit .Values "service")) (dict "service" (dict "type" "ClusterIP")) (omit .Values.readers "count") }}
{{- $readers := dict "isReader" true "Values" $values "Release" .Release "Chart" .Chart }}
{{ include "quorate.statefulSet" $readers }}
---
{{ include "quorate.services" $readers }}
{{- with include "quorate.serviceMonitor" $readers }}
---
{{ . }}
{{- end }}
{{- end }}
