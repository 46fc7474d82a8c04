{{/* At most 52 characters, because Kubernetes appends a hash for a label of the pods. */}}
{{- define "dkvs.name" -}}
{{- ternary .Release.Name (printf "%s-dkvs" .Release.Name) (contains "dkvs" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "dkvs.selector" -}}
app.kubernetes.io/name: dkvs
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "dkvs.labels" -}}
{{ include "dkvs.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* What follows a pod's name in its host name. */}}
{{- define "dkvs.domain" -}}
{{ include "dkvs.name" . }}-servers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* HOST:PORT of each founder, separated by commas. */}}
{{- define "dkvs.founders" -}}
{{- range $number := until (int .Values.founders) -}}
{{ if $number }},{{ end }}{{ include "dkvs.name" $ }}-{{ $number }}.{{ include "dkvs.domain" $ }}:1234
{{- end -}}
{{- end }}

{{/* The configuration file. Helm reads numbers as floats, and would print large ones with an exponent. */}}
{{- define "dkvs.settings" -}}
{{- $service := printf "%s.%s" (include "dkvs.name" .) .Release.Namespace -}}
{{- $hosts := list (include "dkvs.name" .) $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) -}}
{{- $settings := dict "listen" "0.0.0.0:1234" "redis" "0.0.0.0:6379" "http" "0.0.0.0:8080" "data_dir" "/data/dkvs" -}}
{{- $_ := set $settings "cluster_key" "/key/cluster.key" -}}
{{- $_ = set $settings "ring_file" "servers.txt" -}}
{{- $_ = set $settings "join" (include "dkvs.founders" .) -}}
{{- $_ = set $settings "join_wait_ms" 600000 -}}
{{- /* Without a limit, a server would size its cache by the node, and exceed its request. */ -}}
{{- if not (dig "limits" "memory" "" (.Values.resources | default dict)) -}}
{{- $_ = set $settings "table_bytes_max" 268435456 -}}
{{- end -}}
{{- if .Values.tlsSecret -}}
{{- $_ = set $settings "tls_cert" "/tls/tls.crt" -}}
{{- $_ = set $settings "tls_key" "/tls/tls.key" -}}
{{- end -}}
{{- /* YAML reads the key n, and the value off, as false. */ -}}
{{- range $key, $value := .Values.settings -}}
{{- $isOff := and (has $key (list "log" "redis" "http" "tls")) (eq (toJson $value) "false") -}}
{{- $_ = set $settings (ternary "n" $key (eq $key "false")) (ternary "off" $value $isOff) -}}
{{- end -}}
{{- if and .Values.tlsSecret (eq (toString (get $settings "tls")) "off") -}}
{{- fail "tlsSecret names a certificate, and settings.tls turns TLS off: remove one of the two" -}}
{{- else if and (not .Values.tlsSecret) (ne (toString (get $settings "tls")) "off") -}}
{{- fail "other pods can reach the Redis and HTTP front ends, and anybody on the way could read credentials and values: set tlsSecret to a secret of the type kubernetes.io/tls (or set settings.tls=off, if a service mesh or a private network protects them)" -}}
{{- end -}}
{{- $_ = set $settings "http_hosts" (concat $hosts (.Values.settings.http_hosts | default list)) -}}
{{- range $key, $value := $settings }}
{{ $key }} = {{ if kindIs "float64" $value }}{{ int64 $value }}{{ else }}{{ toJson $value }}{{ end }}
{{- end }}
{{- end }}
