apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "dkvs.name" . }}
  labels: {{- include "dkvs.labels" . | nindent 4 }}
data:
  dkvs.toml: |
    {{- include "dkvs.settings" . | trim | nindent 4 }}
  servers.txt: |
    {{- range splitList "," (include "dkvs.founders" .) }}
    {{ . }} 64
    {{- end }}
