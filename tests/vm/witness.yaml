# A pod that ignores SIGTERM (sleep is its process 1), and records in a volume each boot in which its preStop hook ran.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: witness, namespace: default}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Mi}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: witness, namespace: default}
spec:
  selector:
    matchLabels: {app: witness}
  template:
    metadata:
      labels: {app: witness}
    spec:
      terminationGracePeriodSeconds: 15
      containers:
      - name: witness
        image: test.local/busybox:1
        command: [sleep, "1000000"]
        lifecycle:
          preStop:
            exec:
              command: [sh, -c, "cat /proc/sys/kernel/random/boot_id >>/data/pre-stop"]
        volumeMounts:
        - {name: data, mountPath: /data}
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: witness}
