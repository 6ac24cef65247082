# An example for three nodes. docs/operating/monitoring.md explains it.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # One job for each fleet. The alerts need "crewlet" in its name.
  - job_name: crewlet
    # A token with the scope `metrics`. `crewlet init` writes one to fleet/operator.
    authorization: { credentials_file: metrics-token }
    # For nodes with `api.tls`:
    # scheme: https
    # tls_config: { ca_file: ca.pem }
    static_configs:
      # Every member by its own address, and never a load balancer.
      - targets: ["n1.example.com:8080", "n2.example.com:8080", "n3.example.com:8080"]
