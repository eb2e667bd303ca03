{{/* All objects are named after the release. */}}
{{- define "twistedkv.selector" -}}
app.kubernetes.io/name: twistedkv
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "twistedkv.labels" -}}
{{ include "twistedkv.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "twistedkv.pods" -}}
{{ if .Values.postgresql.secret }}2{{ else }}3{{ end }}
{{- end }}

{{/* The clients' addresses. No Service leads to a standby pair, because it could not tell which pod is active. */}}
{{- define "twistedkv.endpoints" -}}
{{- $domain := printf "%s.%s.svc" .Release.Name .Release.Namespace }}
{{- if .Values.postgresql.secret -}}
https://{{ .Release.Name }}-0.{{ $domain }}:2379,https://{{ .Release.Name }}-1.{{ $domain }}:2379
{{- else -}}
https://{{ .Release.Name }}-client.{{ .Release.Namespace }}.svc:2379
{{- end }}
{{- end }}

{{/* The Secret with the first CA of three members; empty if they need none. */}}
{{- define "twistedkv.caSecret" -}}
{{- if not (or .Values.postgresql.secret .Values.certificates.issuerRef.name) }}
{{- .Values.certificates.caSecret | default (printf "%s-ca" .Release.Name) }}
{{- end }}
{{- end }}

{{- define "twistedkv.check" -}}
{{- if or (not (regexMatch ":[^/]+$" .Values.image)) (hasSuffix ":latest" .Values.image) }}
{{- fail "set image to NAME:TAG, built with contrib/Dockerfile; with no tag or latest, members could get different builds" }}
{{- end }}
{{- if and .Values.certificates.caSecret (not (include "twistedkv.caSecret" .)) }}
{{- fail "remove certificates.caSecret: the CA is in the database with postgresql.secret, and cert-manager's with certificates.issuerRef" }}
{{- end }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" .Release.Name) }}
{{- fail "choose a release name that begins with a letter, and has no dots and at most 52 characters, because it becomes a host name" }}
{{- end }}
{{- end }}
