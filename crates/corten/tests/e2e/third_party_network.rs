//! A CNI plugin and a DNS of the user's, installed the way flannel and CoreDNS are.

use super::cluster::{IMAGE, busybox_archive, eventually, step};
use super::isolated_machine::Switch;

/// Copies a plugin and its configuration to the node. The plugin is `ptp`, under a name that only it provides.
const PLUGIN: &str = r#"
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: plugin, namespace: kube-system}
spec:
  selector: {matchLabels: {app: plugin}}
  template:
    metadata: {labels: {app: plugin}}
    spec:
      hostNetwork: true
      tolerations: [{operator: Exists, effect: NoSchedule}]
      containers:
      - name: install
        image: IMAGE
        command: [sh, -ec, 'cp /source/ptp /target/other; echo "$CONF" > /conf/new; mv /conf/new /conf/10-other.conflist; sleep 100000']
        env:
        - name: CONF
          value: '{"cniVersion": "0.4.0", "name": "other", "plugins": [{"type": "other",
            "ipam": {"type": "host-local", "subnet": "10.244.200.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}'
        volumeMounts: [{name: source, mountPath: /source}, {name: target, mountPath: /target}, {name: conf, mountPath: /conf}]
      volumes:
      - {name: source, hostPath: {path: /usr/lib/cni}}
      - {name: target, hostPath: {path: /opt/cni/bin}}
      - {name: conf, hostPath: {path: /etc/cni/net.d}}
"#;

/// The pod in place of CoreDNS speaks HTTP on port 53.
const PODS: &str = r"
apiVersion: v1
kind: Pod
metadata: {name: dns, namespace: kube-system, labels: {k8s-app: kube-dns}}
spec:
  containers: [{name: c, image: IMAGE, command: [sh, -c, 'echo other DNS > /tmp/index.html; exec httpd -f -p 53 -h /tmp']}]
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  containers: [{name: c, image: IMAGE, command: [sleep, '100000']}]
";

/// As in CoreDNS's manifest, it names no target ports.
const DNS_SERVICE: &str = r"
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec:
  selector: {k8s-app: kube-dns}
  clusterIP: 10.96.0.10
  ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53, protocol: TCP}]
";

#[test]
fn a_cni_plugin_and_a_dns_of_the_users() {
    let Some(switch) = Switch::new() else { return };
    let machine = switch.boot(1);
    let kubectl =
        |words: &str| machine.sh(&format!("corten kubectl --kubeconfig /var/lib/corten/admin.conf {words}"));
    let apply = |manifest: &str| {
        std::fs::write(machine.path("manifest.yaml"), manifest.replace("IMAGE", IMAGE)).unwrap();
        // The default ServiceAccounts may not exist yet.
        eventually("the manifest is applied", || kubectl("apply -f manifest.yaml").done());
    };
    let fetch = |url: &str| kubectl(&format!("exec client -- curl -sSfk --max-time 3 {url}"));
    busybox_archive(IMAGE, &machine.path("busybox.tar"));
    machine
        .sh("rm /etc/cni/net.d/*; mkdir -p /var/lib/corten/images; mv busybox.tar /var/lib/corten/images")
        .ok();

    step("the node waits for a plugin");
    let ranges = "--cluster-cidr 10.244.0.0/16 --service-cidr 10.96.0.0/16";
    machine.sh(&format!("corten up --detach --pod-network none {ranges} 2>&1")).ok().has(&["CNI plugin"]);
    apply(PODS);
    apply(PLUGIN);

    step("its pods reach the built-in DNS and a Service");
    eventually("the API by name", || fetch("https://kubernetes.default/healthz").is("ok"));
    kubectl("get pod client -o jsonpath={.status.podIP}").ok().has(&["10.244.200."]);

    step("another DNS takes over the Service");
    apply(DNS_SERVICE);
    machine.sh("corten stop; corten up --detach --disable dns").ok();
    eventually("the other DNS replies", || fetch("http://10.96.0.10:53").is("other DNS"));

    step("without the proxy, pods still reach each other");
    machine.sh("corten stop; corten up --detach --disable dns,kube-proxy").ok();
    let address = kubectl("get pod dns -n kube-system -o jsonpath={.status.podIP}").ok().out;
    eventually("the pod replies", || fetch(&format!("http://{address}:53")).is("other DNS"));

    step("down releases the addresses, and leaves the plugin");
    machine.sh("corten down --grace-period 0; test -x /opt/cni/bin/other").ok();
    machine.sh("ls /etc/cni/net.d").ok().has(&["10-other.conflist"]);
    let leases = machine.sh("ls /var/lib/cni/networks/other").ok().out;
    assert!(!leases.contains("10.244."), "{leases}");
}
