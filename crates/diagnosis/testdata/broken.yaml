# Objects that are broken in many ways, for the namespace `shop`. The script `record` applies them.
apiVersion: apps/v1
kind: Deployment
metadata: {name: crash}
spec:
  replicas: 2
  selector: {matchLabels: {app: crash}}
  template:
    metadata: {labels: {app: crash}}
    spec:
      containers:
      - {name: app, image: e2e.local/busybox:1, command: [sh, -c, 'echo starting; printf "\033[31mfatal\033[0m: no database\n"; exit 3']}
---
apiVersion: v1
kind: Service
metadata: {name: crash}
spec: {selector: {app: crash}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: front}
spec:
  rules: [{host: front.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: crash, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: typos}
spec:
  tls: [{hosts: [typos.test], secretName: certificate}]
  rules:
  - host: typos.test
    http:
      paths:
      - {path: /a, pathType: Prefix, backend: {service: {name: wep, port: {number: 80}}}}
      - {path: /b, pathType: Prefix, backend: {service: {name: web, port: {number: 81}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: classy}
spec: {ingressClassName: nginx, defaultBackend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {name: app, image: e2e.local/busybox:1, command: [httpd, -f, -p, "8080"], ports: [{name: http, containerPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: v1
kind: Service
metadata: {name: selector}
spec: {selector: {app: webb}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: port-name}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: htp}]}
---
apiVersion: v1
kind: Service
metadata: {name: port-number}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: rollout}
spec:
  progressDeadlineSeconds: 15
  selector: {matchLabels: {app: rollout}}
  template:
    metadata: {labels: {app: rollout}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: app, image: e2e.local/busybox:1, command: [sleep, "3600"]}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: keep}
spec:
  selector: {matchLabels: {app: keep}}
  template:
    metadata: {labels: {app: keep}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: app, image: e2e.local/busybox:1, command: [sleep, "3600"], volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers: [{name: app, image: e2e.local/busybox:1, command: [sh, -c, "echo no such table; exit 2"]}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {color: blue}
---
apiVersion: v1
kind: Secret
metadata: {name: database}
stringData: {password: not-for-reports}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: held, finalizers: [example.com/cleanup]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: fast}
spec: {storageClassName: ssd, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: corrected}
spec:
  selector: {matchLabels: {app: corrected}}
  template:
    metadata: {labels: {app: corrected}}
    spec:
      containers: [{name: app, image: "127.0.0.1:5001/missing:3", command: [sleep, "3600"]}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      serviceAccountName: agent
      containers: [{name: app, image: e2e.local/busybox:1}]
---
apiVersion: v1
kind: Service
metadata: {name: agent}
spec: {selector: {app: agent}, ports: [{port: 80}]}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "* * * * *"
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          containers: [{name: app, image: e2e.local/busybox:1, command: [sh, -c, no-such-command]}]
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: orphan}
spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: absent}}
---
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Pod, metadata: {name: huge}, spec: {containers: [{name: app, image: e2e.local/busybox:1, resources: {requests: {cpu: "64"}}}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: picky}, spec: {nodeSelector: {disk: ssd}, containers: [{name: app, image: e2e.local/busybox:1}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: pinned}, spec: {nodeSelector: {kubernetes.io/hostname: gone}, containers: [{name: app, image: e2e.local/busybox:1}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: gated}, spec: {schedulingGates: [{name: example.com/quota}], containers: [{name: app, image: e2e.local/busybox:1}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: image-name}, spec: {containers: [{name: app, image: "127.0.0.1:5001/missing:1"}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: image-login}, spec: {containers: [{name: app, image: "127.0.0.1:5001/private:1"}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: image-secret}, spec: {imagePullSecrets: [{name: login}], containers: [{name: app, image: "127.0.0.1:5001/private:1"}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: image-registry}, spec: {containers: [{name: app, image: "127.0.0.1:5002/app:1"}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: image-invalid}, spec: {containers: [{name: app, image: "e2e.local/App:1"}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: no-program}, spec: {containers: [{name: app, image: e2e.local/busybox:1, command: [/server]}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: finishes}, spec: {containers: [{name: app, image: e2e.local/busybox:1, command: [echo, done]}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: init}, spec: {initContainers: [{name: setup, image: e2e.local/busybox:1, command: [sh, -c, "exit 1"]}], containers: [{name: app, image: e2e.local/busybox:1}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: hungry}, spec: {containers: [{name: app, image: e2e.local/busybox:1, command: [dd, if=/dev/zero, of=/dev/null, bs=64M], resources: {limits: {memory: 24Mi}}}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: unready}, spec: {containers: [{name: app, image: e2e.local/busybox:1, command: [sleep, "3600"], readinessProbe: {httpGet: {path: /ready, port: 8080}, periodSeconds: 3}}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: unhealthy}, spec: {terminationGracePeriodSeconds: 1, containers: [{name: app, image: e2e.local/busybox:1, command: [sleep, "3600"], livenessProbe: {tcpSocket: {port: 9090}, periodSeconds: 1, failureThreshold: 1}}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: no-configmap}, spec: {containers: [{name: app, image: e2e.local/busybox:1, envFrom: [{configMapRef: {name: setings}}]}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: no-secret}, spec: {volumes: [{name: v, secret: {secretName: tokens}}], containers: [{name: app, image: e2e.local/busybox:1, volumeMounts: [{name: v, mountPath: /v}]}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: no-key}, spec: {containers: [{name: app, image: e2e.local/busybox:1, env: [{name: P, valueFrom: {secretKeyRef: {name: database, key: pasword}}}]}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: no-item}, spec: {volumes: [{name: v, configMap: {name: settings, items: [{key: size, path: size}]}}], containers: [{name: app, image: e2e.local/busybox:1, volumeMounts: [{name: v, mountPath: /v}]}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: unbound}, spec: {volumes: [{name: v, persistentVolumeClaim: {claimName: fast}}], containers: [{name: app, image: e2e.local/busybox:1}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: no-claim}, spec: {volumes: [{name: v, persistentVolumeClaim: {claimName: absent}}], containers: [{name: app, image: e2e.local/busybox:1}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: no-path}, spec: {volumes: [{name: v, hostPath: {path: /no/such/directory, type: Directory}}], containers: [{name: app, image: e2e.local/busybox:1, volumeMounts: [{name: v, mountPath: /v}]}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: as-root}, spec: {securityContext: {runAsNonRoot: true}, containers: [{name: app, image: e2e.local/busybox:1}]}}
