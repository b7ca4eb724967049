# A Guaranteed pod with huge pages, and a Burstable one that may swap.
apiVersion: v1
kind: Pod
metadata: {name: guaranteed}
spec:
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sleep, "3600"]
    resources:
      limits: {cpu: 500m, memory: 64Mi, hugepages-2Mi: 4Mi}
    volumeMounts: [{name: pages, mountPath: /pages}]
  volumes: [{name: pages, emptyDir: {medium: HugePages}}]
---
apiVersion: v1
kind: Pod
metadata: {name: burstable}
spec:
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sleep, "3600"]
    resources:
      requests: {memory: 60Mi}
      limits: {memory: 64Mi}
