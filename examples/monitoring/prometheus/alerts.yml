groups:
- name: corten-nodes
  rules:
  - alert: CortenNodeDown
    expr: up{job="kubelet"} == 0
    for: 3m
    labels: {severity: critical}
    annotations:
      summary: "Node {{ $labels.node }} cannot be scraped."
      description: "Run corten status and corten logs on it. If all nodes are down, the servers may have no majority to verify tokens."
  - alert: CortenNoTargets
    expr: absent(up{job="kubelet"})
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "Prometheus finds no nodes."
      description: "Check that an API server is ready, and that Prometheus may list Nodes."
  - alert: CortenProblem
    expr: corten_problem{severity="error"}
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Node {{ $labels.node }} has a problem with {{ $labels.subject }}."
      description: "corten status on that node shows the cause and the fix."
  - alert: CortenRestarting
    expr: changes(process_start_time_seconds{job="kubelet"}[30m]) > 2
    labels: {severity: warning}
    annotations:
      summary: "Corten keeps restarting on {{ $labels.node }}."
      description: "corten logs on that node shows why it exits."
  - alert: CortenDiskAlmostFull
    expr: corten_disk_available_bytes / corten_disk_capacity_bytes < 0.10
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "The disk of {{ $labels.node }} has {{ $value | humanizePercentage }} free."
      description: "Free space on the data directory's file system. Pods are evicted below 500 MiB."
  - alert: CortenDiskFillingUp
    expr: |
      predict_linear(corten_disk_available_bytes[1h], 4 * 3600) < 0
      and corten_disk_available_bytes / corten_disk_capacity_bytes < 0.25
    for: 30m
    labels: {severity: critical}
    annotations:
      summary: "The disk of {{ $labels.node }} will be full within four hours."
      description: "Look at the volumes, images and logs in the data directory."
  - alert: CortenMemoryAlmostFull
    expr: max by (node) (container_memory_working_set_bytes{id="/"}) / max by (node) (machine_memory_bytes) > 0.90
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Node {{ $labels.node }} uses {{ $value | humanizePercentage }} of its memory."
      description: "kubectl top pods -A --sort-by memory shows the largest pods."
  - alert: CortenFileLimit
    expr: process_open_fds{job="kubelet"} / process_max_fds > 0.80
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "Corten on {{ $labels.node }} uses {{ $value | humanizePercentage }} of its open files limit."
      description: "Look for a client with many connections, or raise the limit."

- name: corten-control-plane
  rules:
  - alert: CortenAPIDown
    expr: max(up{job="apiserver"}) == 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "No API server can be scraped."
      description: "Run corten status on a server. Pods keep running, but nothing can change."
  - alert: CortenServerDown
    expr: max by (member) (corten_store_member_up) == 0
    for: 3m
    labels: {severity: critical}
    annotations:
      summary: "The server or witness {{ $labels.member }} does not respond."
      description: "Start it, or take it out with corten node remove. A further failure may stop the cluster."
  - alert: CortenNoFailover
    expr: max(count by (node) (corten_store_member_voter)) == 2
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: "Two servers give no failover."
      description: "Join a third server or a witness."
  - alert: CortenServerLagging
    expr: max by (member) (corten_store_member_lag_entries) > 1000
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.member }} is {{ $value }} log entries behind."
      description: "Check its disk, and its network to the other servers."
  - alert: CortenLeaderFlapping
    expr: max(changes(corten_store_member_leader[30m])) > 3
    labels: {severity: warning}
    annotations:
      summary: "The store keeps changing its leader."
      description: "Check the servers' disks, CPU load and network."
  - alert: CortenStoreSlow
    expr: histogram_quantile(0.99, sum by (node, le) (rate(etcd_request_duration_seconds_bucket{operation=~"create|update|delete"}[10m]))) > 0.5
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Writes on {{ $labels.node }} take {{ $value | humanizeDuration }} at the 99th percentile."
      description: "Each write waits for the disk. Move the data directory to a faster or less busy one."
  - alert: CortenSnapshotOverdue
    expr: time() - corten_snapshot_due_timestamp_seconds > 3600
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The scheduled snapshot on {{ $labels.node }} is {{ $value | humanizeDuration }} late."
      description: "corten logs on that server shows why it fails."
  - alert: CortenBackupProblem
    expr: max by (reason) (corten_backup_problem) > 0
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: "The cluster's backups have a problem: {{ $labels.reason }}."
      description: "corten why shows the cause and its fix."
  - alert: CortenAPIErrors
    expr: sum by (node) (rate(apiserver_request_total{code=~"5..|429"}[5m])) / sum by (node) (rate(apiserver_request_total[5m])) > 0.05
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "The API server on {{ $labels.node }} fails or throttles {{ $value | humanizePercentage }} of its requests."
      description: "Look for a failing webhook or APIService, or a client that floods it."
  - alert: CortenAPISlow
    expr: histogram_quantile(0.99, sum by (verb, le) (rate(apiserver_request_sli_duration_seconds_bucket{verb!~"LIST|WATCH|CONNECT"}[10m]))) > 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.verb }} requests take {{ $value | humanizeDuration }} at the 99th percentile."
      description: "Check the servers' CPU, and the store's write latency."
  - alert: CortenAPIServiceDown
    expr: max by (name) (aggregator_unavailable_apiservice) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "The APIService {{ $labels.name }} is unavailable."
      description: "Repair or delete it. Until then, namespaces cannot be deleted."
  - alert: CortenNoScheduler
    expr: absent(scheduler_pending_pods) and max(up{job="kubelet"}) == 1
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "No server runs the scheduler."
      description: "Run corten status on a server, and look at the Lease kube-system/kube-scheduler."

- name: corten-workloads
  rules:
  - alert: CortenPodsUnschedulable
    expr: max(scheduler_pending_pods{queue="unschedulable"}) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} pods fit on no node."
      description: "corten why names the cause."
  - alert: CortenContainersCrashing
    expr: sum by (node) (increase(kubelet_terminated_containers_total{exit_code!~"0|137|143"}[30m])) > 3
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "Containers keep failing on {{ $labels.node }}."
      description: "corten why names them."
  - alert: CortenContainersOutOfMemory
    expr: sum by (node) (increase(kubelet_terminated_containers_total{reason="OOMKilled"}[30m])) > 0
    labels: {severity: warning}
    annotations:
      summary: "Containers on {{ $labels.node }} keep running out of memory."
      description: "corten why names them. Raise their memory limit."
  - alert: CortenProbeFailing
    expr: |
      sum by (namespace, pod, probe_type) (rate(prober_probe_total{result="failed"}[5m]))
      / sum by (namespace, pod, probe_type) (rate(prober_probe_total[5m])) > 0.5
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "The {{ $labels.probe_type }} probe of {{ $labels.namespace }}/{{ $labels.pod }} fails."
      description: "Run corten why -n {{ $labels.namespace }} pod/{{ $labels.pod }}."
  - alert: CortenIngressErrors
    expr: |
      sum by (kind, namespace, name) (rate(corten_ingress_requests_total{status=~"5.."}[5m]))
      / sum by (kind, namespace, name) (rate(corten_ingress_requests_total[5m])) > 0.05
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.kind }} {{ $labels.namespace }}/{{ $labels.name }} fails {{ $value | humanizePercentage }} of its requests."
      description: "Check the endpoints and logs of its backends."
  - alert: CortenIngressConnections
    expr: corten_ingress_connections / corten_ingress_connection_limit > 0.80
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The Ingress on {{ $labels.node }} uses {{ $value | humanizePercentage }} of its connections."
      description: "At the limit, new clients have to wait."
