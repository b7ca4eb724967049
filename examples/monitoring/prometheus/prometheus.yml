global:
  scrape_interval: 30s
  evaluation_interval: 30s

rule_files: [alerts.yml]

# To be notified, name your Alertmanager:
# alerting:
#   alertmanagers:
#   - static_configs: [{targets: ["alertmanager.monitoring:9093"]}]

scrape_configs:
# Found through Nodes, since a server that fails leaves the kubernetes Service and would not be missed.
- job_name: apiserver
  scheme: https
  tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
  authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
  kubernetes_sd_configs: [{role: node}]
  relabel_configs:
  - {source_labels: [__meta_kubernetes_node_name], target_label: node}
  - {source_labels: [__meta_kubernetes_node_labelpresent_node_role_kubernetes_io_control_plane], regex: "true", action: keep}
  # Change 6443 if you have set --secure-port.
  - {source_labels: [__address__], regex: '(.+):\d+', replacement: "${1}:6443", target_label: __address__}
  metric_relabel_configs:
  # Large histograms that the rules and the dashboard do not use.
  - source_labels: [__name__]
    regex: apiserver_(request_duration_seconds|response_sizes|watch_list_duration_seconds|admission_(controller|step)_.*)_bucket
    action: drop

# Pods, problems, disk and NetworkPolicy; on servers also the store, snapshots, scheduler and Ingress.
- job_name: kubelet
  scheme: https
  tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
  authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
  kubernetes_sd_configs: [{role: node}]
  relabel_configs:
  - {source_labels: [__meta_kubernetes_node_name], target_label: node}

# CPU, memory and network of nodes and containers.
- job_name: cadvisor
  metrics_path: /metrics/cadvisor
  scheme: https
  tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
  authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
  kubernetes_sd_configs: [{role: node}]
  relabel_configs:
  - {source_labels: [__meta_kubernetes_node_name], target_label: node}

# Results of liveness, readiness and startup probes.
- job_name: probes
  metrics_path: /metrics/probes
  scheme: https
  tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
  authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
  kubernetes_sd_configs: [{role: node}]
  relabel_configs:
  - {source_labels: [__meta_kubernetes_node_name], target_label: node}
