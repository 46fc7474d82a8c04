apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "dkvs.name" . }}
  labels: {{- include "dkvs.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "dkvs.selector" . | nindent 6 }}
