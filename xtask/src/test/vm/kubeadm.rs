//! Both kubeadms with their default settings, over the machine's own containerd and systemd.

use anyhow::{Result, ensure};

use super::guest::{Guest, eventually};
use super::{Scenario, cluster};
use crate::packages;
use crate::packaging;

/// What upstream's guide asks of a machine, and a pod network for one node.
const PREPARE: &str = r#"
    sysctl -q net.ipv4.ip_forward=1
    [ -e /root/config.toml ] || cp /etc/containerd/config.toml /root
    containerd config default | sed -e 's/SystemdCgroup = false/SystemdCgroup = true/' -e 's,/opt/cni/bin,/usr/lib/cni,' >/etc/containerd/config.toml
    mkdir -p /etc/cni/net.d
    echo '{"cniVersion": "1.0.0", "name": "test", "type": "bridge", "isGateway": true, "ipam": {"type": "host-local", "subnet": "10.85.0.0/24"}}' >/etc/cni/net.d/test.conf
    systemctl restart containerd"#;

/// The unit has the arguments that upstream's packages give the kubelet.
const INSTALL_KUBELET: &str = r#"
    ln -sf /usr/bin/corten /usr/local/bin/kubelet
    printf '%s\n' '[Service]' Restart=always RestartSec=10 EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env \
      'ExecStart=/usr/local/bin/kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS' \
      >/etc/systemd/system/kubelet.service
    systemctl daemon-reload"#;

const REMOVE_KUBELET: &str =
    "rm /etc/systemd/system/kubelet.service /usr/local/bin/kubelet; systemctl daemon-reload";

/// Four static pods and kube-proxy.
const SYSTEM_PODS: usize = 5;

pub fn with_defaults(Scenario { guest, program, .. }: &Scenario) -> Result<()> {
    let upstream = packages::conda::kubeadm()?;
    let work = tempfile::tempdir()?;
    packaging::images::write(program, work.path())?;
    cluster::purge(guest)?;
    guest.put(&upstream, "/root/kubeadm")?;
    guest.put(work.path(), "/root/component-images")?;
    guest.sh(PREPARE)?;
    guest.sh("gunzip -c /root/component-images/*.tar.gz | ctr -n k8s.io images import -")?;

    // An older kubeadm asks for an older etcd. Without the version, it would ask the internet for the newest.
    let version = "--kubernetes-version $(corten kubelet --version | grep -o 'v[0-9.]*')";
    guest.sh(&format!(
        "ctr -n k8s.io images tag --force registry.k8s.io/etcd:{} $(/root/kubeadm config images list {version} | grep /etcd:)",
        oci::components::ETCD_TAG
    ))?;
    guest.sh(INSTALL_KUBELET)?;
    // The guest has one CPU, and no image of CoreDNS.
    guest.sh(&format!(
        "/root/kubeadm init {version} --ignore-preflight-errors NumCPU --skip-phases addon/coredns"
    ))?;
    wait_for_cluster(guest, SYSTEM_PODS)?;
    guest.sh(&format!("/root/kubeadm reset --force; {REMOVE_KUBELET}"))?;

    guest.sh("corten kubeadm init; systemctl is-enabled kubelet")?;
    wait_for_cluster(guest, SYSTEM_PODS + 2)?;
    guest.sh("corten kubeadm reset --force; test ! -e /etc/systemd/system/kubelet.service")?;
    guest
        .sh("rm /etc/cni/net.d/test.conf; mv /root/config.toml /etc/containerd; systemctl restart containerd")
        .map(drop)
}

fn wait_for_cluster(guest: &Guest, pods: usize) -> Result<()> {
    let kubectl = "corten kubectl --kubeconfig /etc/kubernetes/admin.conf";
    eventually("the node and its pods are ready", || {
        guest.expect(&format!("{kubectl} get nodes"), " Ready ")?;
        let listed = guest.sh(&format!("{kubectl} get pods -n kube-system --no-headers"))?;
        ensure!(
            listed.lines().filter(|line| line.contains(" 1/1 ")).count() == pods,
            "the pods are:\n{listed}"
        );
        Ok(())
    })?;
    guest.expect("find /sys/fs/cgroup/kubepods.slice -name 'cri-containerd-*'", ".scope")
}
