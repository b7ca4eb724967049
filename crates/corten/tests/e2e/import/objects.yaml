# A k3s of three nodes: some of its own objects, and an application. @ADDON and @HELM stand for annotations.
apiVersion: v1
kind: List
items:
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: orders.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {plural: orders, kind: Order}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: default}}
- {apiVersion: v1, kind: Secret, metadata: {name: password}, stringData: {password: "hünter 2"}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: prices}, data: {tea: 3 €}}
- {apiVersion: v1, kind: Event, metadata: {name: hello}, involvedObject: {kind: Pod, namespace: default, name: web}}
- apiVersion: storage.k8s.io/v1
  kind: StorageClass
  metadata: {name: local-path, annotations: {@ADDON local-storage, defaultVolumeType: local}}
  provisioner: rancher.io/local-path
  volumeBindingMode: WaitForFirstConsumer
- apiVersion: v1
  kind: Service
  metadata: {name: web, finalizers: [service.kubernetes.io/load-balancer-cleanup]}
  spec: {type: LoadBalancer, selector: {app: web-1}, ports: [{port: 8080}]}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: web}
  spec: {ingressClassName: traefik, defaultBackend: {service: {name: web, port: {number: 8080}}}}
- {apiVersion: v1, kind: Service, metadata: {name: listed, annotations: {@ADDON listed}}, spec: {ports: [{port: 1}]}}
# What must be gone afterwards has the label gone.
- apiVersion: networking.k8s.io/v1
  kind: IngressClass
  metadata: {name: traefik, labels: {gone: ""}, annotations: {@HELM traefik}}
  spec: {controller: traefik.io/ingress-controller}
- apiVersion: v1
  kind: Service
  metadata: {name: kube-dns, namespace: kube-system, labels: {gone: ""}, annotations: {@ADDON coredns}}
  spec: {clusterIP: 10.43.0.10, selector: {k8s-app: kube-dns}, ports: [{port: 53, protocol: UDP}]}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: svclb-web-12345678, namespace: kube-system, labels: {gone: "", svccontroller.k3s.cattle.io/svcname: web}}
  spec:
    selector: {matchLabels: {app: svclb}}
    template: {metadata: {labels: {app: svclb}}, spec: {containers: [{name: lb, image: rancher/klipper-lb}]}}
- {apiVersion: v1, kind: Secret, metadata: {name: node-1.node-password.k3s, namespace: kube-system, labels: {gone: ""}}}
