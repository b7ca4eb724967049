# Pods that pass SIGUSR1 on to the process in /results/HOSTNAME.pid as SIGUSR2, and record SIGTERM.
# Without privilege escalation, crun stacks the container's AppArmor profile on its own.
apiVersion: v1
kind: ConfigMap
metadata: {name: signals}
data:
  script: |
    trap 'kill -USR2 "$(cat /results/$HOSTNAME.pid)"' USR1
    trap 'sleep 600 & kill $! && echo terminated >/results/$HOSTNAME; exit' TERM
    echo ready >/results/$HOSTNAME
    while :; do sleep 1; done
---
apiVersion: v1
kind: Pod
metadata: {name: signals-plain}
spec:
  terminationGracePeriodSeconds: 120
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sh, /signals/script]
    securityContext: {allowPrivilegeEscalation: true}
    volumeMounts: [{name: signals, mountPath: /signals}, {name: results, mountPath: /results}]
  volumes:
  - {name: signals, configMap: {name: signals}}
  - {name: results, hostPath: {path: /run/signal-results, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: Pod
metadata: {name: signals-stacked}
spec:
  terminationGracePeriodSeconds: 120
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sh, /signals/script]
    securityContext: {allowPrivilegeEscalation: false}
    volumeMounts: [{name: signals, mountPath: /signals}, {name: results, mountPath: /results}]
  volumes:
  - {name: signals, configMap: {name: signals}}
  - {name: results, hostPath: {path: /run/signal-results, type: DirectoryOrCreate}}
