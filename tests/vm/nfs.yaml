# An export of the guest's own NFS server, through a PersistentVolume with mount options and inline, and one that is missing.
apiVersion: v1
kind: PersistentVolume
metadata: {name: share}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteMany]
  storageClassName: ""
  mountOptions: [nfsvers=4.1, rsize=32768]
  nfs: {server: 127.0.0.1, path: /export/share}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: share}
spec: {accessModes: [ReadWriteMany], storageClassName: "", volumeName: share, resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: nfs-user}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: c, image: test.local/busybox:1, command: [sleep, "3600"], volumeMounts: [{name: v, mountPath: /share}]}
  volumes: [{name: v, persistentVolumeClaim: {claimName: share}}]
---
apiVersion: v1
kind: Pod
metadata: {name: nfs-reader}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: c, image: test.local/busybox:1, command: [sleep, "3600"], volumeMounts: [{name: v, mountPath: /share}]}
  volumes: [{name: v, nfs: {server: 127.0.0.1, path: /export/share, readOnly: true}}]
---
apiVersion: v1
kind: Pod
metadata: {name: nfs-missing}
spec:
  containers:
  - {name: c, image: test.local/busybox:1, command: [sleep, "3600"], volumeMounts: [{name: v, mountPath: /share}]}
  volumes: [{name: v, nfs: {server: 127.0.0.1, path: /export/missing}}]
