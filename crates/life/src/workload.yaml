# The addresses and ports are also in cluster.rs, clients.rs and bin/life-pod.rs.
apiVersion: v1
kind: ConfigMap
metadata: {name: counter}
data: {value: "0"}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: ballast}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: isolated}
spec:
  podSelector: {matchLabels: {app: isolated}}
  # The open port shows that only the policy keeps the probes from the other one.
  ingress: [{ports: [{port: 9091}]}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: isolated}
spec:
  selector: {matchLabels: {app: isolated}}
  template:
    metadata: {labels: {app: isolated}}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: "life.local/pod:1", args: [isolated]}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: probe}
spec:
  selector: {matchLabels: {app: probe}}
  template:
    metadata: {labels: {app: probe}}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: "life.local/pod:1", args: [probe]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 3
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}
      containers: [{name: main, image: "life.local/pod:1", args: [web]}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.96.0.80, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: web.example
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: v1
kind: Service
metadata: {name: web-local}
spec:
  type: LoadBalancer
  loadBalancerIP: 192.168.77.201
  externalTrafficPolicy: Local
  selector: {app: web}
  ports: [{port: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: web-cluster}
spec: {type: LoadBalancer, loadBalancerIP: 192.168.77.202, selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: database}
spec:
  selector: {matchLabels: {app: database}}
  template:
    metadata: {labels: {app: database}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: "life.local/pod:1", args: [database], volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
  # The pod follows its volume.
  - metadata: {name: data, annotations: {volume.kubernetes.io/selected-node: DATABASE_MACHINE}}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: database}
spec: {type: NodePort, selector: {app: database}, ports: [{port: 5432, nodePort: 30432}]}
