{{- $labels := merge (include "twistedkv.labels" . | fromYaml) .Values.monitoring.labels }}
{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{- include "twistedkv.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      relabelings:  # the alerts follow an instance through restarts, which change its address
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
{{- with .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $.Release.Name }}
  labels: {{ toJson $labels }}
spec:
  groups: {{- (fromYaml .).groups | required "use --set-file monitoring.alerts=contrib/alerts.yml" | toYaml | nindent 4 }}
{{- end }}
