# Two pods with user namespaces of their own, which share a directory of the node.
apiVersion: v1
kind: Pod
metadata: {name: first}
spec:
  hostUsers: false
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sleep, "3601"]
    volumeMounts: [{name: shared, mountPath: /shared}]
  volumes: [{name: shared, hostPath: {path: /var/tmp/shared, type: DirectoryOrCreate}}]
---
apiVersion: v1
kind: Pod
metadata: {name: second}
spec:
  hostUsers: false
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sleep, "3602"]
    volumeMounts: [{name: shared, mountPath: /shared}]
  volumes: [{name: shared, hostPath: {path: /var/tmp/shared, type: DirectoryOrCreate}}]
