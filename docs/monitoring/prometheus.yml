# Scrapes the three nodes of `raftkv dev`. For your own cluster, list each node's HTTP address.
# docs/operate/monitoring.md shows a job with a password and TLS.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: raftkv
    static_configs:
      - targets: ["127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"]
        labels:
          cluster: dev
