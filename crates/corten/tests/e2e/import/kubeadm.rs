//! `corten import kubeadm`, of a cluster in which every program is upstream's.

use std::fs;
use std::path::Path;

use super::{assert_objects_stay, objects, sh, upstream};
use crate::cluster::{IMAGE, busybox_archive, eventually, find, step};
use crate::isolated_machine::{IsolatedMachine, Switch};
use crate::kubeadm::KUBELET_SERVICE;

/// With the tag of Debian's etcd, kubeadm uses flags that it knows.
const CONFIG: &str = "
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.34.3
controlPlaneEndpoint: 192.168.77.1:6443
networking: {podSubnet: 10.244.0.0/16}
etcd: {local: {imageTag: 3.4.23-0}}
apiServer:
  certSANs: [old.example]
  extraArgs:
  - {name: encryption-provider-config, value: /etc/kubernetes/pki/encryption.yaml}
  - {name: service-node-port-range, value: 20000-21000}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
evictionHard: {nodefs.available: 100Mi}
imageGCHighThresholdPercent: 100
maxOpenFiles: 1024
maxPods: 77
failSwapOn: false
";

const ENCRYPTION: &str = "
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets, nodes], providers: [{aesgcm: {keys: [{name: a, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}}]}]
";

const APPLICATION: &str = "
{apiVersion: v1, kind: Secret, metadata: {name: password}, stringData: {password: hunter2}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 0
      containers:
      - {name: web, image: 'e2e.local/busybox:1', command: [httpd, -f, -p, '8080', -h, /s], volumeMounts: [{name: s, mountPath: /s}]}
      volumes: [{name: s, secret: {secretName: password}}]
";

/// What `systemctl stop kubelet` and `crictl stopp` do.
const STOP: &str = "kill $(cat loop.pid); kill $(pidof kubelet)
    for task in $(ctr -n k8s.io tasks list -q); do ctr -n k8s.io tasks kill -s KILL $task || true; done
    while pidof kubelet || grep -q /kubepods /proc/[0-9]*/cgroup; do sleep 0.1; done";

fn prepare(machine: &IsolatedMachine, upstream: &str, programs: &[&str]) {
    let mut images = Vec::from_iter(
        ["3.10.1", "3.10.2"].map(|tag| oci::pause(&format!("registry.k8s.io/pause:{tag}")).unwrap()),
    );
    for name in programs {
        let (program, tag) = match *name {
            "etcd" => (find("etcd").unwrap(), "3.4.23-0"),
            _ => (Path::new(upstream).join(name), "v1.34.3"),
        };
        let image = oci::Image::new(&format!("registry.k8s.io/{name}:{tag}"));
        // Upstream's programs need the dynamic loader, although ldd does not list it for them.
        let image = image.program(&find("true").unwrap(), "/bin/true").unwrap();
        images.push(image.program(&program, &format!("/bin/{name}")).unwrap().env("PATH", "/bin"));
    }
    fs::write(machine.path("images.tar"), oci::archive::bundle(&images)).unwrap();
    busybox_archive(IMAGE, &machine.path("busybox.tar"));
    machine
        .sh("for file in images.tar busybox.tar; do ctr -n k8s.io images import $file; rm $file; done")
        .ok();
    machine
        .sh(&format!(
            "ln -sf {upstream}/kubeadm {upstream}/kubelet bin; {KUBELET_SERVICE} echo $! > loop.pid"
        ))
        .ok();
}

#[test]
fn a_control_plane_and_a_node_of_upstreams_kubeadm_are_imported() {
    let Some((upstream, switch)) = upstream().filter(|_| prerequisites::is_full_run()).zip(Switch::new())
    else {
        return;
    };
    let [server, node] = [1, 2].map(|number| switch.boot(number));
    prepare(&server, &upstream, &["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"]);
    prepare(&node, &upstream, &[]);
    for (name, text) in
        [("config.yaml", CONFIG), ("encryption.yaml", ENCRYPTION), ("application.yaml", APPLICATION)]
    {
        fs::write(server.path(name), text).unwrap();
    }

    step("kubeadm creates the cluster");
    let init = "mkdir /etc/kubernetes/pki; cp encryption.yaml /etc/kubernetes/pki
        kubeadm init --config config.yaml --ignore-preflight-errors all; cp /etc/kubernetes/admin.conf old.conf";
    server.sh(init).ok();
    let join = server.sh("kubeadm token create --print-join-command").ok().out;
    node.sh(&format!("{} --ignore-preflight-errors all", join.trim())).ok();
    sh(&server, "kubectl create -f application.yaml; kubectl rollout status daemonset/web; kubectl create token default > token").ok();
    let proxy = format!(
        "{upstream}/kube-proxy --kubeconfig old.conf --conntrack-max-per-core 0 --oom-score-adj 0 2> /dev/null &
        until iptables-save | grep -q KUBE-SEP; do sleep 0.3; done; kill $!"
    );
    server.sh(&proxy).ok();
    let before = objects(&server, "!component");

    step("it is imported once it has stopped");
    server.sh("corten import kubeadm --dry-run").ok().has(&["first, stop", "remove CoreDNS", "node-2"]);
    for machine in [&node, &server] {
        machine.sh("corten import kubeadm").fails().has(&["still runs"]);
        machine.sh(STOP).ok();
    }
    for machine in [&server, &node] {
        machine.sh("corten import kubeadm").ok().has(&["is Ready"]);
    }
    let may_go = [
        "kube-proxy",
        "coredns",
        "kube-dns",
        "Lease kube-",
        "IPAddress /10.96.0.10 ",
        "kubeadm:node-proxier",
        "EndpointSlice default/kubernetes",
    ];
    assert_objects_stay(&server, &before, &may_go);
    server.sh("iptables-save | grep KUBE-SEP").fails();

    step("the pods run again, and the old credentials and settings hold");
    for node in ["node-1", "node-2"] {
        let pod = format!("$(kubectl get pods -o name --field-selector spec.nodeName={node})");
        let read = format!("kubectl exec {pod} -- curl -fsS -m 3 web:8080/password");
        eventually("a pod reaches the Service by its name", || sh(&server, &read).is("hunter2"));
    }
    let curl = "curl -fsS --cacert /etc/kubernetes/pki/ca.crt --connect-to ::127.0.0.1: https://old.example:6443/api";
    server.sh(&format!("{curl} -H \"Authorization: Bearer $(cat token)\"")).ok();
    sh(&server, "kubectl get nodes -o jsonpath='{.items[*].status.capacity.pods}'").is("77 77").unwrap();
    sh(&server, "kubectl create service nodeport a --tcp 80 --node-port 20001").ok();
    server.sh("rm -r /etc/kubernetes/* /var/lib/etcd; corten restart").ok();
    sh(&server, "kubectl get secret password").ok();
}
