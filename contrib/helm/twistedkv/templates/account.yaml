{{- $account := .Values.serviceAccount | default dict }}
{{- if $account.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "twistedkv.serviceAccount" . | quote }}
  labels: {{- include "twistedkv.labels" . | nindent 4 }}
  annotations: {{ $account.annotations | default dict | toJson }}
automountServiceAccountToken: false
{{- end }}
