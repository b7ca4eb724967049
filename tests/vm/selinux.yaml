# Pods with the volumes that get a label, one that reads the node, and one for each way to choose a label.
apiVersion: v1
kind: Secret
metadata: {name: files}
stringData: {key: secret}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: files}
data: {one: first, two: second}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shared}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: owner}
spec:
  shareProcessNamespace: true
  terminationGracePeriodSeconds: 0
  containers:
  - name: first
    image: test.local/busybox:1
    command: [sleep, "1000001"]
    # The pod is Ready only if a probe has the label.
    startupProbe:
      exec: {command: [grep, -q, ":container_t:s0:c", /proc/self/attr/current]}
      timeoutSeconds: 60
      failureThreshold: 100
    volumeMounts:
    - {name: scratch, mountPath: /scratch}
    - {name: memory, mountPath: /memory}
    - {name: secret, mountPath: /secret}
    - {name: config, mountPath: /one, subPath: one}
    - {name: config, mountPath: /two, subPath: two}
    - {name: downward, mountPath: /downward}
    - {name: shared, mountPath: /shared}
  - name: second
    image: test.local/busybox:1
    command: [sh, -c, "echo logged; exec sleep 1000002"]
    securityContext: {allowPrivilegeEscalation: false, runAsUser: 1000}
    volumeMounts: [{name: scratch, mountPath: /scratch}]
  volumes:
  - {name: scratch, emptyDir: {}}
  - {name: memory, emptyDir: {medium: Memory}}
  - {name: secret, secret: {secretName: files}}
  - {name: config, configMap: {name: files}}
  - {name: downward, downwardAPI: {items: [{path: name, fieldRef: {fieldPath: metadata.name}}]}}
  - {name: shared, persistentVolumeClaim: {claimName: shared}}
---
apiVersion: v1
kind: Pod
metadata: {name: neighbour}
spec:
  hostIPC: true
  hostPID: true
  terminationGracePeriodSeconds: 0
  containers:
  - name: confined
    image: test.local/busybox:1
    command: [sleep, "1000003"]
    volumeMounts: &node
    - {name: pods, mountPath: /pods}
    - {name: private, mountPath: /private}
    - {name: shared, mountPath: /shared}
  - name: privileged
    image: test.local/busybox:1
    command: [sleep, "1000004"]
    securityContext: {privileged: true}
    volumeMounts: *node
  volumes:
  - {name: pods, hostPath: {path: /var/lib/corten/kubelet/pods}}
  - {name: private, hostPath: {path: /root/private}}
  - {name: shared, persistentVolumeClaim: {claimName: shared}}
---
apiVersion: v1
kind: Pod
metadata: {name: options}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {seLinuxOptions: {level: "s0:c10,c20"}}
  containers:
  - name: of-pod
    image: test.local/busybox:1
    command: [sh, -c, "tty >/dev/tty; exec sleep 1000005"]
    tty: true
  - name: own
    image: test.local/busybox:1
    command: [sleep, "1000006"]
    securityContext: {seLinuxOptions: {type: spc_t, level: "s0:c10,c20"}}
