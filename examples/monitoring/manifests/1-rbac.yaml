apiVersion: v1
kind: Namespace
metadata:
  name: monitoring
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: prometheus
  namespace: monitoring
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: corten-monitoring
rules:
# Discovery.
- apiGroups: [""]
  resources: [nodes]
  verbs: [list, watch]
# The kubelets' metrics. Do not add nodes/proxy: it allows commands in every container.
- apiGroups: [""]
  resources: [nodes/metrics]
  verbs: [get]
# The API servers' metrics.
- nonResourceURLs: [/metrics]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: corten-monitoring
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: corten-monitoring}
subjects:
- {kind: ServiceAccount, name: prometheus, namespace: monitoring}
