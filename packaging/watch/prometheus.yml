global:
  scrape_interval: 5s
rule_files: [alerts.yml, worker-alerts.yml]
scrape_configs:
  - job_name: braid
    static_configs:
      - targets: ["node-1:7072", "node-2:7072", "node-3:7072"]
  - job_name: braid-worker
    static_configs:
      - targets: ["worker:7073"]
