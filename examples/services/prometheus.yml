# Scrapes every instance that `tkv service serve --http 127.0.0.1:8500` reports.
# Run it with: prometheus --config.file=prometheus.yml
scrape_configs:
  - job_name: services
    scrape_interval: 1s
    metrics_path: /metrics.txt
    http_sd_configs:
      - {url: "http://127.0.0.1:8500/prometheus", refresh_interval: 1s}
