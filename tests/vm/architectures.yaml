# On each node, a web server from an index of images for several architectures. Its /image names the one that was pulled.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: which, namespace: default}
spec:
  selector:
    matchLabels: {name: which}
  template:
    metadata:
      labels: {name: which}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext:
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: which
        image: registry.test/which:1
        command: [httpd, -f, -h, /]
---
apiVersion: v1
kind: Service
metadata: {name: which-amd64, namespace: default}
spec:
  selector: {pulled: amd64}
  ports: [{port: 80}]
---
apiVersion: v1
kind: Service
metadata: {name: which-arm64, namespace: default}
spec:
  selector: {pulled: arm64}
  ports: [{port: 80}]
