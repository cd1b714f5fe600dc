# Scrapes a secure cluster as a user with the monitor role.
# docs/operating/monitoring.md describes the user and the two files below.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # Use one job for each cluster, with a name that starts with `galoo`.
  - job_name: galoo
    scheme: https
    tls_config:
      ca_file: galoo-ca.crt
    basic_auth:
      username: prometheus
      password_file: galoo-password
    static_configs:
      - targets: [galoo-1:7480, galoo-2:7480, galoo-3:7480]
