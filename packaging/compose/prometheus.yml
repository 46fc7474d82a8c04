global:
  scrape_interval: 10s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: dkvs
    static_configs:
      - targets: ["dkvs-1:8080", "dkvs-2:8080", "dkvs-3:8080"]
    authorization:
      credentials_file: /credential/prometheus
