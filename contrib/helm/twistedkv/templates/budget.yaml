{{- $pods := include "twistedkv.pods" . | int }}
{{- /* A budget for a single member would either allow everything, or block each drain of its node. */}}
{{- if and .Values.disruptionBudget (gt $pods 1) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "twistedkv.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ div $pods 2 }}
  selector:
    matchLabels: {{- include "twistedkv.selector" . | nindent 6 }}
{{- end }}
