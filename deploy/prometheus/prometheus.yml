# Prometheus beside the programs: it shares their network, so their metrics stay on loopback addresses.
global:
  scrape_interval: 5s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: controlplane
    static_configs: [{ targets: ["127.0.0.1:8081"] }]
  - job_name: broker
    static_configs: [{ targets: ["127.0.0.1:8080", "127.0.0.1:8083", "127.0.0.1:8084"] }]
  - job_name: kafka
    static_configs: [{ targets: ["127.0.0.1:8082"] }]
  - job_name: gateway
    metrics_path: /metrics/prometheus
    static_configs: [{ targets: ["127.0.0.1:8787"] }]
