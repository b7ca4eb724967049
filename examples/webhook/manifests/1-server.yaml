apiVersion: v1
kind: Namespace
metadata:
  name: webhook-example
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: policy
  namespace: webhook-example
---
# The server may write its CA into its own configurations, and nothing else.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: webhook-example
rules:
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  resourceNames: [webhook-example]
  verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: webhook-example
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: webhook-example
subjects:
- kind: ServiceAccount
  name: policy
  namespace: webhook-example
---
# One replica, because each would generate its own CA.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: policy
  namespace: webhook-example
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: policy}
  template:
    metadata:
      labels: {app: policy}
    spec:
      serviceAccountName: policy
      containers:
      - name: server
        image: webhook-example.local/server:1
        ports:
        - name: https
          containerPort: 8443
        readinessProbe:
          httpGet: {path: /healthz, port: https, scheme: HTTPS}
          periodSeconds: 2
        securityContext:
          runAsNonRoot: true
          runAsUser: 65534
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
          seccompProfile: {type: RuntimeDefault}
        resources:
          requests: {cpu: 10m, memory: 16Mi}
          limits: {memory: 64Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: policy
  namespace: webhook-example
spec:
  selector: {app: policy}
  ports:
  - name: https
    port: 443
    targetPort: https
