# Gives each server a stable name. Servers must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "dkvs.name" . }}-servers
  labels: {{- include "dkvs.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dkvs.selector" . | nindent 4 }}
  ports:
    - { name: dkvs-tcp, port: 1234, protocol: TCP }
    - { name: dkvs-udp, port: 1234, protocol: UDP }
---
# Leads Redis and HTTP clients to any server that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "dkvs.name" . }}
  labels: {{- include "dkvs.labels" . | nindent 4 }}
spec:
  selector: {{- include "dkvs.selector" . | nindent 4 }}
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    - { name: http, port: 8080, targetPort: http }
