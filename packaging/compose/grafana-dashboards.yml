apiVersion: 1
providers:
  - name: DKVS
    type: file
    options:
      path: /etc/grafana/dashboards
