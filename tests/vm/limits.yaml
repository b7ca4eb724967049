# Two pods that want more than their limits. The host port is there for the rules that it leaves on the machine.
apiVersion: v1
kind: Pod
metadata: {name: memory-hog, namespace: default}
spec:
  restartPolicy: Never
  containers:
  - name: hog
    image: test.local/busybox:1
    command: [sh, -c, "sleep 10; exec dd if=/dev/zero of=/dev/null bs=128M count=1"]
    resources:
      limits: {memory: 32Mi}
---
apiVersion: v1
kind: Pod
metadata: {name: cpu-hog, namespace: default}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: hog
    image: test.local/busybox:1
    command: [sh, -c, "while :; do :; done"]
    ports:
    - {containerPort: 80, hostPort: 8099}
    resources:
      limits: {cpu: 250m, memory: 64Mi}
