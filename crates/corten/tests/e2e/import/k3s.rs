//! `corten import k3s`. `k3s.sh` builds the machine's k3s.

use std::fs;

use super::{assert_objects_stay, objects, sh, upstream};
use crate::cluster::{IMAGE, busybox_archive, eventually, step};
use crate::isolated_machine::{IsolatedMachine, Switch};

const ADDON: &str = "objectset.rio.cattle.io/owner-gvk: 'k3s.cattle.io/v1, Kind=Addon', \
    objectset.rio.cattle.io/owner-namespace: kube-system, objectset.rio.cattle.io/owner-name:";
const HELM: &str = "meta.helm.sh/release-namespace: kube-system, meta.helm.sh/release-name:";

/// Each file of a directory with its owner, mode, time and content.
const DESCRIBE: &str = "describe() { (cd $1; find . -printf '%p %y %U %m %T@ %l\\n' | sort; find . -type f -exec md5sum {} + | sort); }";
const CHECKSUM: &str = "{ describe /var/lib/rancher; describe /etc/rancher; } | md5sum";

/// As an editor on Windows saves it.
const CONFIG: &str = "\u{feff}write-kubeconfig-mode: \"0644\"\r\nsecrets-encryption: true\r\nnonroot-devices: true\r\n\
    kube-apiserver-arg:\r\n  - audit-policy-file=/var/lib/rancher/k3s/server/audit.yaml\r\n\
    \x20 - audit-log-path=/var/lib/rancher/k3s/server/logs/audit.log";

/// Gives a machine its volume, its images and its service, whose arguments are `arguments`.
fn add_node_files(machine: &IsolatedMachine, number: u8, arguments: &str) {
    busybox_archive(IMAGE, &machine.path("busybox.tar"));
    let script = format!(
        r#"ip route flush root 10.244.0.0/16; K3S=/var/lib/rancher/k3s; mkdir -p $K3S/agent /etc/systemd/system /var/lib/kubelet/pods/old
        ctr -n k8s.io images import --no-unpack busybox.tar
        # Its garbage collector may delete a file meanwhile.
        cp -a /var/lib/containerd $K3S/agent || cp -a /var/lib/containerd $K3S/agent
        printf '[Service]\nExecStart=/usr/local/bin/k3s \\\n    %s \\\n\n' "{arguments}" > /etc/systemd/system/k3s.service
        mount -t tmpfs volume /var/lib/kubelet/pods/old; touch /var/lib/kubelet/pods/old/in-volume
        mkdir -p $K3S/storage/pvc-{number}_default_data-{number}; cd $K3S/storage/pvc-*
        echo stored on {number} > index.html; mkdir -m 700 'a b'; chown 999 'a b'; ln -s /etc link; truncate -s 9M hole"#
    );
    machine.sh(&script).ok();
}

/// The first server of a k3s with this many nodes, which still runs.
fn start_k3s(switch: &Switch, upstream: &str, nodes: u8) -> IsolatedMachine {
    prerequisites::require_programs(&["etcd", "openssl", "sqlite3"]);
    let machine = switch.boot(1);
    let objects = include_str!("objects.yaml").replace("@ADDON", ADDON).replace("@HELM", HELM);
    let of_nodes = (1..=nodes)
        .map(|number| format!("---\n{}", include_str!("node.yaml").replace("@N", &number.to_string())));
    fs::write(machine.path("objects.yaml"), objects + &String::from_iter(of_nodes)).unwrap();
    fs::write(machine.path("k3s.sh"), include_str!("k3s.sh")).unwrap();
    fs::write(machine.path("config.yaml"), CONFIG).unwrap();
    let script = format!(
        r#". ./k3s.sh; start_k3s {upstream}/kube-apiserver; kubectl create -f objects.yaml
        for object in ingress/web service/web; do
            kubectl patch $object --subresource status -p '{{"status": {{"loadBalancer": {{"ingress": [{{"ip": "192.0.2.1"}}]}}}}}}'
        done
        kubectl wait --for condition=established crd/orders.example.com
        echo '{{"apiVersion": "example.com/v1", "kind": "Order", "metadata": {{"name": "one"}}}}' | kubectl create -f -
        kubectl create token default --audience k3s > token
        cp config.yaml /etc/rancher/k3s; cd $K3S/server
        echo '{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{{level: None}}]}}' > audit.yaml
        echo '{{apiVersion: v1, kind: ConfigMap, metadata: {{name: from-manifest}}}}' > manifests/mine.yaml
        echo '{{apiVersion: v1, kind: ConfigMap, metadata: {{name: packaged}}}}' > manifests/coredns.yaml
        echo 'configs: {{a.example: {{tls: {{ca_file: /etc/rancher/k3s/a.crt}}}}}}' > /etc/rancher/k3s/registries.yaml
        cp tls/server-ca.crt /etc/rancher/k3s/a.crt
        echo '{{apiVersion: v1, kind: Service, metadata: {{name: listed}}, spec: {{ports: [{{port: 1}}]}}}}' > manifests/listed.yaml"#
    );
    sh(&machine, &script).ok();
    add_node_files(&machine, 1, "server '--node-label' 'from=unit'");
    machine
}

/// A further machine of that k3s.
fn add_machine(switch: &Switch, first: &IsolatedMachine, number: u8, role: &str) -> IsolatedMachine {
    let machine = switch.boot(number);
    let (data, of_server) =
        (machine.path("own/var/lib/rancher/k3s"), if role == "server" { "tls cred token" } else { "" });
    let data = data.display();
    first
        .sh(&format!(
            ". ./k3s.sh; make_agent {data}/agent node-{number}
            for name in {of_server}; do mkdir -p {data}/server; cp -a $K3S/server/$name {data}/server; done"
        ))
        .ok();
    add_node_files(&machine, number, &format!("{role} --server https://192.168.77.1:6443 --token secret"));
    machine
}

fn until_volume_is_read(server: &IsolatedMachine, number: u8) {
    let read = format!("kubectl exec web-{number} -- sh -c 'echo $PASSWORD; cat /data/index.html'");
    eventually("the pod runs", || sh(server, &read).is(&format!("hünter 2\nstored on {number}")));
}

#[test]
fn a_k3s_server_and_its_agent_are_imported_whole() {
    let Some((upstream, switch)) = upstream().zip(Switch::new()) else { return };
    let server = start_k3s(&switch, &upstream, 2);
    let agent = add_machine(&switch, &server, 2, "agent");
    let before = objects(&server, "!gone");
    server.sh(". ./k3s.sh; kill_k3s").ok();
    let checksum = || server.sh(&format!("{DESCRIBE}; {CHECKSUM}")).ok().out;
    let original = checksum();

    step("nothing is written while k3s runs, a key is refused, or the database is damaged");
    let running = "cp $(command -v dash) k3s; echo 'read line' > server; mkfifo hold; ./k3s server <> hold &
        until grep -q k3s /proc/$!/comm; do sleep 0.1; done
        corten import k3s || echo refused; echo > hold; wait";
    server.sh(running).ok().has(&["k3s-killall.sh", "refused"]);
    server
        .sh("corten import k3s")
        .fails()
        .has(&["nonroot-devices is not supported", "--without nonroot-devices"]);
    let import = "corten import k3s --without nonroot-devices";
    let damaged =
        format!("head -c 50000 /var/lib/rancher/k3s/server/db/state.db > cut.db; {import} --snapshot cut.db");
    server.sh(&damaged).fails().has(&["cut.db", "malformed"]);
    server.sh(&format!("{import} --dry-run")).ok().has(&[
        "default/data-1",
        "remove Traefik",
        "from v1.34",
        "node-2",
    ]);
    agent.sh("corten import k3s").fails().has(&["import the first server"]);
    for machine in [&server, &agent] {
        machine.sh("ls -d /var/lib/corten /etc/corten/* || true").is("").unwrap();
    }

    step("an import that is cut off keeps the cluster from starting, and can be repeated");
    let systemd =
        "mkdir -p /run/systemd/system; printf '#!/bin/sh\\necho $* > called; kill -9 $PPID' > bin/systemctl";
    server
        .sh(&format!("{systemd}; chmod +x bin/systemctl; {import} || rm -r /run/systemd; cat called"))
        .ok()
        .has(&["disable -- k3s.service"]);
    server.sh("corten up --detach").fails().has(&["did not finish"]);
    server.sh(import).ok().has(&["node node-1 is Ready"]);
    server.sh(import).fails().has(&["holds a cluster already"]);

    step("the old kubeconfig and token work, and find every object");
    assert_objects_stay(
        &server,
        &before,
        &["Lease kube-system/apiserver-", "IPAddress /10.43.0.10 ", "EndpointSlice default/kubernetes"],
    );
    assert_eq!(objects(&server, "gone"), [""; 0]);
    let curl = "curl -sS --cacert /var/lib/rancher/k3s/server/tls/server-ca.crt --connect-to ::127.0.0.1: https://old.example:6443/api";
    server.sh(&format!("{curl} -H \"Authorization: Bearer $(cat token)\"")).ok().has(&["APIVersions"]);
    server.sh(curl).ok().has(&["Unauthorized"]);
    server.sh("corten etcdctl --endpoints unix:///var/lib/corten/etcd.sock get /registry/secrets/default/password").ok().has(&["k8s:enc:aescbc:v1:aescbckey"]);

    step("the volume is whole, and the pod serves it through the built-in add-ons");
    let volumes = format!(
        "{DESCRIBE}; describe /var/lib/rancher/k3s/storage/pvc-* > old; describe /var/lib/corten/volumes/pvc-1 | diff old -"
    );
    server.sh(&volumes).ok();
    until_volume_is_read(&server, 1);
    for port in [80, 8080] {
        eventually("it is served", || {
            server.sh(&format!("curl -fsS -m 2 http://192.168.77.1:{port}/")).is("stored on 1")
        });
    }
    sh(&server, "kubectl exec web-1 -- curl -fsS web:8080").is("stored on 1").unwrap();
    sh(&server, "kubectl get configmap/from-manifest; kubectl get nodes -l from=unit").ok().has(&["node-1"]);
    sh(&server, "kubectl get configmap/packaged").fails();

    server.sh("ls -d /var/log/pods/default_web-1_* /var/lib/kubelet.before-import/pods/old; test -L /var/lib/kubelet").ok();
    server.sh("ls /var/lib/kubelet.before-import/pods/old").is("").unwrap();

    step("an object from before the import goes with its manifest");
    sh(&server, "kubectl get service listed; rm /var/lib/corten/manifests/listed.yaml").ok();
    eventually("it is deleted", || sh(&server, "kubectl get service listed --ignore-not-found").is(""));

    step("the agent follows");
    agent.sh("corten import k3s --move-volumes; ls /var/lib/rancher/k3s/storage > left; ! test -s left").ok();
    until_volume_is_read(&server, 2);

    step("k3s's files are unchanged, and no longer needed");
    assert_eq!(checksum(), original);
    server.sh("rm -r /var/lib/rancher /etc/rancher; corten restart").ok();
    sh(&server, "kubectl delete pod/web-1 pvc/data-1").ok();
    eventually("the volume is deleted with its claim", || server.sh("ls /var/lib/corten/volumes").is(""));
}

#[test]
fn a_k3s_with_embedded_etcd_gets_its_servers_back_and_replaces_its_ca() {
    let Some((upstream, switch)) = upstream().filter(|_| prerequisites::is_full_run()).zip(Switch::new())
    else {
        return;
    };
    let first = start_k3s(&switch, &upstream, 2);
    let second = add_machine(&switch, &first, 2, "server");
    let before = objects(&first, "!gone");
    let stop = ". ./k3s.sh; corten etcdctl --endpoints $ETCD snapshot save snapshot.db
        kubectl create configmap last; xargs kill -9 < pids; mv etcd $K3S/server/db";
    sh(&first, stop).ok();

    step("a disk that fills up loses nothing");
    let import = "corten import k3s --without nonroot-devices";
    first.sh(&format!("{import} --dry-run --snapshot snapshot.db")).ok().has(&["objects from snapshot.db"]);
    first.sh("mkdir /var/lib/small; mount -t tmpfs -o size=1m,nr_inodes=5 tmpfs /var/lib/small").ok();
    let small = format!("{import} --default-local-storage-path /var/lib/small/volumes");
    first.sh(&small).fails().has(&["No space left", "nothing is lost"]);
    first.sh("head -c 2M /dev/urandom > $(echo /var/lib/rancher/k3s/storage/*)/large").ok();
    first.sh(&small).fails().has(&["/var/lib/small has 1 MiB free"]);

    step("both servers are imported, the second one with containerd");
    first.sh(import).ok().has(&["server/db/etcd"]);
    assert_objects_stay(
        &first,
        &before,
        &["Lease kube-system/apiserver-", "IPAddress /10.43.0.10 ", "EndpointSlice default/kubernetes"],
    );
    sh(&first, "kubectl get configmap last").ok();
    second
        .sh("mkdir -p /etc/corten/config.yaml.d; echo runtime: containerd > /etc/corten/config.yaml.d/a.yaml")
        .ok();
    second.sh("corten import k3s").ok();
    [1, 2].into_iter().for_each(|number| until_volume_is_read(&first, number));
    fs::copy(first.path("old.conf"), second.path("old.conf")).unwrap();
    sh(&second, "kubectl get secret password").ok();

    step("a new machine joins with k3s's token, and a backup is made");
    let third = switch.boot(3);
    let token = first.sh("cat /var/lib/rancher/k3s/server/token").ok().out;
    third
        .sh(&format!(
            "ip route flush root 10.244.0.0/16; corten up --detach --server 192.168.77.1 --token {token}"
        ))
        .ok();
    first.sh("CORTEN_BACKUP_PASSWORD=password corten backup create --repository $PWD/backups").ok();

    step("a new CA ends both of k3s's");
    first.sh("corten certificate rotate --ca --grace-period 0").ok();
    sh(&first, "kubectl get nodes").fails().has(&["logged in"]);
    first.sh("grep -c BEGIN /var/lib/corten/pki/ca.crt").is("1").unwrap();
    first.sh("KUBECONFIG= corten kubectl exec web-2 -- true").ok();
}
