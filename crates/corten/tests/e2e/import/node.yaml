# One node of that k3s, with a pod that serves a volume. @N stands for its number.
apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: Node
  metadata:
    name: node-@N
    labels: {kubernetes.io/hostname: node-@N}
    finalizers: [wrangler.cattle.io/node]
    annotations: {k3s.io/hostname: node-@N}
  spec: {podCIDR: 10.42.@N.0/24, providerID: "k3s://node-@N"}
  status:
    addresses: [{type: InternalIP, address: 192.168.77.@N}]
    nodeInfo: {kubeletVersion: v1.34.3+k3s1}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: pvc-@N, annotations: {pv.kubernetes.io/provisioned-by: rancher.io/local-path}}
  spec:
    accessModes: [ReadWriteOnce]
    capacity: {storage: 1Gi}
    claimRef: {namespace: default, name: data-@N}
    local: {path: /var/lib/rancher/k3s/storage/pvc-@N_default_data-@N}
    nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-@N]}]}]}}
    persistentVolumeReclaimPolicy: Delete
    storageClassName: local-path
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data-@N}
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, storageClassName: local-path, volumeName: pvc-@N}
- apiVersion: v1
  kind: Pod
  metadata: {name: web-@N, labels: {app: web-@N}}
  spec:
    nodeName: node-@N
    terminationGracePeriodSeconds: 0
    containers:
    - name: web
      image: e2e.local/busybox:1
      command: [httpd, -f, -p, "8080", -h, /data]
      env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: password, key: password}}}]
      volumeMounts: [{name: data, mountPath: /data}]
    volumes: [{name: data, persistentVolumeClaim: {claimName: data-@N}}]
