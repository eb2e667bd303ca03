{{/* All objects are named after the release. */}}
{{- define "twistedkv.selector" -}}
app.kubernetes.io/name: twistedkv
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "twistedkv.labels" -}}
{{ include "twistedkv.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* `helm upgrade --reuse-values` brings no defaults for values that the earlier chart lacked, so those are repeated here. */}}
{{- define "twistedkv.members" -}}
{{ .Values.members | default 3 | int }}
{{- end }}

{{- define "twistedkv.pods" -}}
{{ if .Values.postgresql.secret }}2{{ else }}{{ include "twistedkv.members" . }}{{ end }}
{{- end }}

{{/* The number of pods before this upgrade; 0 at an installation, and if the chart is only rendered. */}}
{{- define "twistedkv.podsBefore" -}}
{{ lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "replicas" 0 }}
{{- end }}

{{/* All names of the Services and of some pods, and the extra hosts, with commas. Takes "root" and "pods". */}}
{{- define "twistedkv.hosts" -}}
{{- $release := .root.Release }}
{{- $values := .root.Values }}
{{- $names := list $release.Name }}
{{- if not $values.postgresql.secret }}{{ $names = append $names (printf "%s-client" $release.Name) }}{{ end }}
{{- range .pods }}{{ $names = append $names (printf "%s.%s" . $release.Name) }}{{ end }}
{{- $domain := $values.clusterDomain | default "cluster.local" }}
{{- $hosts := list }}
{{- range $names }}
{{- $inNamespace := printf "%s.%s" . $release.Namespace }}
{{- $hosts = concat $hosts (list . $inNamespace (printf "%s.svc" $inNamespace) (printf "%s.svc.%s" $inNamespace $domain)) }}
{{- end }}
{{- concat $hosts ($values.certificates.extraHosts | default list) | uniq | join "," }}
{{- end }}

{{/*
The pods' annotations, as JSON. A member checks the address of a peer, which a sidecar would replace by its own, so the
peer port stays out of the mesh. A release that skips this check can run in a mesh, and stays there. So does one that was
installed without these annotations, because a rolling upgrade could otherwise disconnect the new pods from the old ones.
*/}}
{{- define "twistedkv.podAnnotations" -}}
{{- $annotations := .Values.podAnnotations | default dict | deepCopy }}
{{- $options := toJson (list .Values.extraArgs .Values.extraEnv) }}
{{- $skipsCheck := regexMatch `(?i)peer-skip-client-san-verification(=(t|true|1))?"|PEER_SKIP_CLIENT_SAN_VERIFICATION","value":"(t|true|1)"` $options }}
{{- $istio := list "traffic.sidecar.istio.io/excludeInboundPorts" "traffic.sidecar.istio.io/excludeOutboundPorts" }}
{{- $linkerd := list "config.linkerd.io/skip-inbound-ports" "config.linkerd.io/skip-outbound-ports" }}
{{- $names := concat $istio $linkerd }}
{{- $inMesh := $skipsCheck }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $before := dig "spec" "template" "metadata" "annotations" dict . }}
{{- range $names }}
{{- $inMesh = or $inMesh (get $before . | splitList "," | has "2380" | not) }}
{{- end }}
{{- end }}
{{- if kindIs "bool" .Values.peerPortInMesh }}{{ $inMesh = .Values.peerPortInMesh }}{{ end }}
{{- if not (or .Values.postgresql.secret $inMesh) }}
{{- range $names }}
{{- $ports := get $annotations . | default "" | toString | nospace | splitList "," }}
{{- $_ := append $ports "2380" | compact | uniq | join "," | set $annotations . }}
{{- end }}
{{- end }}
{{- toJson $annotations }}
{{- end }}

{{- define "twistedkv.serviceAccount" -}}
{{- $account := .Values.serviceAccount | default dict }}
{{- $account.name | default (ternary .Release.Name "" (not (empty $account.create))) }}
{{- end }}

{{- define "twistedkv.backupPlace" -}}
{{- if .Values.backup.claim }}/var/backups/twistedkv{{ else }}{{ .Values.backup.bucket }}{{ end }}
{{- end }}

{{/* The pods' options --restore-…, as YAML; empty without a restore. */}}
{{- define "twistedkv.restore" -}}
{{- $restore := .Values.restore | default dict }}
{{- if $restore.id }}
id: {{ include "twistedkv.text" $restore.id }}
from: {{ $restore.from | default (include "twistedkv.backupPlace" .) | required "set restore.from, backup.bucket or backup.claim to the place of the backups" | quote }}
at: {{ $restore.at | default "" | quote }}
{{- if and $restore.at $restore.index }}{{ fail "set only one of restore.at and restore.index" }}{{ end }}
index: {{ $restore.index | default 0 | include "twistedkv.text" }}
series: {{ $restore.series | default "" | quote }}
new-ca: {{ $restore.newCA | default false | quote }}
{{- if not (kindIs "invalid" $restore.bumpRevision) }}
bump-revision: {{ include "twistedkv.text" $restore.bumpRevision }}
{{- end }}
{{- else if or $restore.from $restore.at $restore.index $restore.series }}
{{- fail "set restore.id to a new name for this restore, or remove the other values of restore" }}
{{- end }}
{{- end }}

{{/* A string or a whole number, in quotes. Helm would print a large number from a file with an exponent. */}}
{{- define "twistedkv.text" -}}
{{ if kindIs "string" . }}{{ quote . }}{{ else }}{{ int64 . | quote }}{{ end }}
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

{{/* The Secret with the first CA of the pods; empty if they need none. A pair needs it only for a backup without a CA. */}}
{{- define "twistedkv.caSecret" -}}
{{- if .Values.certificates.issuerRef.name }}
{{- else if not .Values.postgresql.secret }}
{{- .Values.certificates.caSecret | default (printf "%s-ca" .Release.Name) }}
{{- else if include "twistedkv.restore" . }}
{{- .Values.certificates.caSecret }}
{{- end }}
{{- end }}

{{- define "twistedkv.check" -}}
{{- if or (not (regexMatch ":[^/]+$" .Values.image)) (hasSuffix ":latest" .Values.image) }}
{{- fail "set image to NAME:TAG, built with contrib/Dockerfile; with no tag or latest, members could get different builds" }}
{{- end }}
{{- if and .Values.certificates.caSecret (not (include "twistedkv.caSecret" .)) }}
{{- fail "remove certificates.caSecret: the CA is in the database with postgresql.secret, and cert-manager's with certificates.issuerRef" }}
{{- end }}
{{- if and .Values.backup.claim .Values.backup.bucket }}
{{- fail "set only one of backup.claim and backup.bucket" }}
{{- end }}
{{- $account := .Values.serviceAccount | default dict }}
{{- if and $account.annotations (not $account.create) }}
{{- fail "set serviceAccount.create=true, or put serviceAccount.annotations on your own account" }}
{{- end }}
{{- $members := include "twistedkv.members" . | int }}
{{- if .Values.postgresql.secret }}
{{- if ne $members 3 }}
{{- fail "remove members: with postgresql.secret, there is one member and its standby" }}
{{- end }}
{{- else }}
{{- $before := include "twistedkv.podsBefore" . | int }}
{{- if and (lt $members $before) (ne $before (int .Values.shrinkFrom)) }}
{{- fail (printf "members is %d, but there are %d pods, and the cluster could lose its quorum: set members=%d, or run `tkv member remove` for the last pods, and then set shrinkFrom=%d" $members $before $before $before) }}
{{- end }}
{{- end }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" .Release.Name) }}
{{- fail "choose a release name that begins with a letter, and has no dots and at most 52 characters, because it becomes a host name" }}
{{- end }}
{{- end }}
