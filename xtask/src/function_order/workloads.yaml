# What a small node usually runs.
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {index.html: ok}}
- {apiVersion: v1, kind: Secret, metadata: {name: web}, stringData: {WORD: example}}
- {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: agent}
  spec:
    selector: {matchLabels: {app: agent}}
    template:
      metadata: {labels: {app: agent}}
      spec: &pod
        terminationGracePeriodSeconds: 1
        volumes: [{name: pages, configMap: {name: web}}]
        containers:
        - name: c
          image: bench.local/busybox:1
          command: [busybox, httpd, -f, -v, -h, /pages]
          envFrom: [{secretRef: {name: web}}]
          resources: {requests: {cpu: 10m}, limits: {memory: 32Mi}}
          readinessProbe: {httpGet: {port: 80}, periodSeconds: 2}
          livenessProbe: {exec: {command: [busybox, "true"]}, timeoutSeconds: 20}
          volumeMounts: [{name: pages, mountPath: /pages}]
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web}
  spec:
    replicas: 4
    selector: {matchLabels: {app: web}}
    template: {metadata: {labels: {app: web}}, spec: *pod}
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: data}
  spec:
    selector: {matchLabels: {app: data}}
    template: {metadata: {labels: {app: data}}, spec: *pod}
    volumeClaimTemplates:
    - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: web}
  spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: client}
  spec:
    template:
      spec:
        restartPolicy: Never
        containers:
        - name: c
          image: bench.local/busybox:1
          command: [busybox, sh, -c, "until wget -O - http://web && wget -O - http://10.203.61.11; do sleep 1; done"]
