//! Tests `corten kubeadm`, and upstream's kubeadm with Corten's programs.

use super::cluster::{CORTEN, eventually, step};
use super::isolated_machine::{IsolatedMachine, Switch};

/// The machines share a disk that may be nearly full.
const CONFIG: &str = "
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: VERSION
controlPlaneEndpoint: 192.168.77.1:6443
networking: {podSubnet: 10.244.0.0/16}
dns: {disabled: NO_DNS}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
evictionHard: {nodefs.available: 100Mi}
imageGCHighThresholdPercent: 100
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: iptables
";

/// What the kubelet's systemd unit does for upstream's kubeadm.
pub const KUBELET_SERVICE: &str = "
while sleep 0.5; do
  [ -f /var/lib/kubelet/config.yaml -a -f /var/lib/kubelet/kubeadm-flags.env ] || continue
  . /var/lib/kubelet/kubeadm-flags.env
  kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
    --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS $KUBELET_EXTRA_ARGS || true
done > /var/log/kubelet.log 2>&1 < /dev/null &";

/// Stands in for systemd: it runs the unit that kubeadm writes.
const SYSTEMCTL: &str = r#"#!/bin/sh
unit=/etc/systemd/system/kubelet.service
case $1 in
  cat) cat $unit ;;
  restart)
    . "$(sed -n 's/^EnvironmentFile=\//\//p' $unit)"
    eval "exec $(sed -n 's/^ExecStart=//p' $unit)" > /var/log/kubelet.log 2>&1 < /dev/null &
    echo $! > /run/unit.pid ;;
  stop) kill "$(cat /run/unit.pid)"; while [ -e "/proc/$(cat /run/unit.pid)" ]; do sleep 0.1; done ;;
esac
"#;

const MEMBER_LIST: &str = "kubectl exec -n kube-system etcd-node-1 -- etcdctl --endpoints https://127.0.0.1:2379 \
    --cacert /etc/kubernetes/pki/etcd/ca.crt --cert /etc/kubernetes/pki/etcd/peer.crt \
    --key /etc/kubernetes/pki/etcd/peer.key member list | grep -c 'started.*false'";

/// Another build of the program, as `next/kubeadm`.
const NEXT_BUILD: &str =
    "mkdir next; cp -L bin/corten next/; echo next >> next/corten; ln -s corten next/kubeadm";

/// Every component on the machine, in a container or not, runs the file of [`NEXT_BUILD`].
#[track_caller]
fn assert_runs_next_build(machine: &IsolatedMachine) {
    const SIZES_AND_COMMANDS: &str = r"
for process in /proc/[0-9]*; do
  case $(readlink $process/exe) in */corten) echo $(stat -Lc %s $process/exe) $(tr '\0\n' '  ' < $process/cmdline); esac
done";
    let size = machine.sh("stat -c %s next/corten").ok().out;
    let processes = machine.sh(SIZES_AND_COMMANDS).ok().out;
    // The machine's init is this tree's program too.
    let components = Vec::from_iter(processes.lines().filter(|line| !line.ends_with(" test-machine")));
    let is_next_build = |line: &&str| line.split(' ').next() == Some(size.trim());
    assert!(!components.is_empty() && components.iter().all(is_next_build), "not {size}{processes}");
}

fn write_config(machine: &IsolatedMachine, has_dns: bool) {
    let text =
        CONFIG.replace("VERSION", apimachinery::version::UPSTREAM).replace("NO_DNS", &(!has_dns).to_string());
    std::fs::write(machine.path("config.yaml"), text).unwrap();
}

#[track_caller]
fn until_pods_are_ready(machine: &IsolatedMachine, count: usize) {
    let script = "kubectl get pods -n kube-system --no-headers | tee /dev/stderr | grep -c '1/1 *Running'";
    eventually("all pods are ready", || machine.sh(script).is(&count.to_string()));
}

/// Release 0.2 gave the add-ons images with a version, which they have kept through later upgrades.
fn migrate_add_on_images(machine: &IsolatedMachine) {
    step("add-ons whose image names a version get the node's image");
    let for_both = |script: &str| {
        let prelude = "name=${object#*/}; image=corten.local/$name";
        machine
            .sh(&format!(
                "for object in daemonset/kube-proxy deployment/cluster-dns; do {prelude}; {script}; done"
            ))
            .ok()
    };
    let wait = "kubectl rollout status -n kube-system $object --timeout=2m";
    for_both("ctr -n k8s.io images tag $image:node $image:v1.36.2");
    for_both(&format!("kubectl set image -n kube-system $object $name=$image:v1.36.2; {wait}"));
    machine.sh("next/kubeadm upgrade node; rm -rf /etc/kubernetes/tmp").ok();
    for_both(wait);
    for_both("kubectl get -n kube-system $object -o jsonpath='{.spec.template.spec.containers[0].image} '")
        .is("corten.local/kube-proxy:node corten.local/cluster-dns:node")
        .unwrap();
}

#[test]
fn kubeadm_creates_a_cluster_and_resets_it() {
    let Some(switch) = Switch::new() else { return };
    let machine = switch.boot(1);
    let files = "find /etc/kubernetes /var/lib/kubelet /var/lib/etcd /etc/systemd/system/kubelet.service ! -type d 2> /dev/null || true";
    write_config(&machine, true);

    std::fs::write(machine.path("bin/systemctl"), SYSTEMCTL).unwrap();
    machine.sh("chmod +x bin/systemctl; mkdir -p /run/systemd/system /etc/systemd/system; rm -f /etc/systemd/system/kubelet.service").ok();

    step("bad input changes nothing");
    machine.sh("kubeadm init --pod-network-cidr 10.96.0.0/16").fails().has(&["overlaps"]);
    machine.sh("kubeadm init --cri-socket /run/none.sock").fails().has(&["start containerd"]);
    machine.sh("kubeadm reset").ok().has(&["Nothing to reset"]);
    assert_eq!(machine.sh(files).ok().out, "");

    step("init");
    machine
        .sh("kubeadm init --config config.yaml --upload-certs")
        .ok()
        .has(&["--control-plane --certificate-key"]);
    machine.sh("kubeadm init").fails().has(&["kubeadm reset"]);
    until_pods_are_ready(&machine, 7);
    let lookup = "timeout 5 busybox nslookup -type=a kubernetes.default.svc.cluster.local 10.96.0.10";
    eventually("the DNS responds at its cluster IP", || machine.sh(lookup).done()).has(&["10.96.0.1\n"]);
    machine.sh(MEMBER_LIST).is("1").unwrap();

    step("tokens and certificates");
    machine
        .sh("kubeadm token create abcdef.0123456789abcdef --ttl 0 --print-join-command")
        .ok()
        .has(&["sha256:"]);
    machine.sh("kubeadm token list").ok().has(&["abcdef.0123456789abcdef   <forever>", "23h"]);
    machine.sh("kubeadm token delete abcdef").ok();
    machine.sh("kubeadm token delete abcdef").fails().has(&["not found"]);
    machine.sh("kubeadm certs renew all; kubeadm certs check-expiration").ok().has(&["etcd-peer", "9y"]);
    machine.sh("kubectl get node node-1").ok().has(&[" Ready ", "control-plane"]);

    step("upgrade");
    machine.sh("kubeadm upgrade diff").is("").unwrap();
    machine.sh(NEXT_BUILD).ok();
    machine.sh("next/kubeadm upgrade plan").ok().has(&["kube-apiserver  ", "kubeadm upgrade apply v1."]);
    machine.sh("next/kubeadm upgrade diff | grep -c '^+ *image:'").is("4").unwrap();
    machine.sh("echo n | next/kubeadm upgrade apply").fails().has(&["nothing was changed"]);
    if prerequisites::is_full_run() {
        machine.sh("next/kubeadm upgrade apply --yes").ok().has(&["Replacing etcd", "Restarting kube-proxy"]);
        until_pods_are_ready(&machine, 7);
        assert_runs_next_build(&machine);
        machine.sh("kubeadm token list").ok().has(&["23h"]);
        machine
            .sh("corten etcdutl snapshot status /etc/kubernetes/tmp/*/etcd.db; rm -r /etc/kubernetes/tmp")
            .ok();
        migrate_add_on_images(&machine);
    }

    step("reset");
    machine.sh("echo n | kubeadm reset").fails().has(&["nothing was changed"]);
    machine.sh("touch /etc/kubernetes/manifests/.mine; kubeadm reset --force").ok();
    assert_eq!(machine.sh(files).ok().out, "/etc/kubernetes/manifests/.mine\n");
    machine.sh("ctr -n k8s.io containers list -q").is("").unwrap();
}

/// Prepares a machine for upstream's kubeadm at `program`, and returns how to run that.
fn prepare_for_upstream(machine: &IsolatedMachine, program: &str) -> String {
    write_config(machine, false);
    let listed = machine.sh(&format!("{program} config images list --config config.yaml")).ok().out;
    let (pause, names): (Vec<String>, Vec<String>) =
        listed.lines().map(str::to_owned).partition(|it| it.contains("/pause:"));
    let mut images =
        vec![oci::components::image(CORTEN.as_ref(), &oci::components::find_nft().unwrap(), &names).unwrap()];
    images.extend(
        pause
            .iter()
            .map(String::as_str)
            .chain(oci::components::PAUSE_IMAGES)
            .map(|it| oci::pause(it).unwrap()),
    );
    std::fs::write(machine.path("images.tar"), oci::archive::bundle(&images)).unwrap();
    machine.sh("ctr -n k8s.io images import images.tar; rm images.tar").ok();
    machine.sh(KUBELET_SERVICE).ok();
    // It checks the kernel's configuration and the cgroup version, which are not Corten's.
    format!("{program} --ignore-preflight-errors=SystemVerification")
}

/// `prepare` returns the kubeadm for a control plane. The worker always joins with Corten's.
fn three_control_planes(prepare: impl Fn(&IsolatedMachine) -> String, is_cortens: bool) {
    let Some(switch) = Switch::new() else { return };
    let [first, second, third, worker] = [1, 2, 3, 4].map(|number| switch.boot(number));
    let key = "5a".repeat(32);
    let with = |kubeadm: String, words: &str| kubeadm.replacen(' ', &format!(" {words} "), 1);
    step("init");
    first.sh(&with(prepare(&first), "init --config config.yaml")).ok();
    first.sh(&format!("kubeadm init phase upload-certs --upload-certs --certificate-key {key}")).ok();
    let line = first.sh("kubeadm token create --print-join-command").ok().out;
    let join = line.trim().trim_start_matches("corten kubeadm ");

    step("a wrong key or hash changes nothing");
    let wrong_key = format!("kubeadm {join} --control-plane --certificate-key {}", "00".repeat(32));
    second.sh(&wrong_key).fails().has(&["does not decrypt"]);
    second.sh(&format!("kubeadm {join}0")).fails().has(&["does not match"]);
    second.sh("find /etc/kubernetes -type f").is("").unwrap();

    step("join");
    for machine in [&second, &third] {
        machine.sh(&with(prepare(machine), &format!("{join} --control-plane --certificate-key {key}"))).ok();
    }
    worker.sh(&format!("kubeadm {join}")).ok();
    let dns_pods = if is_cortens { 2 } else { 0 };
    until_pods_are_ready(&first, 3 * 4 + 4 + dns_pods);
    first.sh(MEMBER_LIST).is("3").unwrap();
    third.sh("kubeadm certs renew all; kubectl get nodes | grep -c ' Ready '").ok().has(&["\n4\n"]);

    if is_cortens {
        upgrade(&[&first, &second, &third, &worker]);
        until_pods_are_ready(&first, 3 * 4 + 4 + dns_pods);

        step("reset removes the member, and the machine joins again");
        third.sh("kubeadm reset --force").ok().has(&["Removed this machine's etcd member"]);
        first.sh(MEMBER_LIST).is("2").unwrap();
        first.sh("kubectl delete node node-3").ok();
        third.sh(&format!("kubeadm {join} --control-plane --certificate-key {key}")).ok();
    }

    step("two control planes work without the first");
    drop(first);
    let kubectl = "kubectl --server https://192.168.77.2:6443 --request-timeout 10s";
    let create = format!("{kubectl} create namespace after --dry-run=client -o yaml | {kubectl} apply -f -");
    eventually("a write succeeds", || second.sh(&create).done());
    eventually("the controllers run", || {
        second.sh(&format!("{kubectl} get -n after serviceaccount default")).done()
    });
}

/// The first machine is a control plane.
fn upgrade(machines: &[&IsolatedMachine]) {
    machines.iter().for_each(|machine| drop(machine.sh(NEXT_BUILD).ok()));
    let (first, manifests) = (machines[0], "cat /etc/kubernetes/manifests/*");
    let edit = |script: &str| {
        first.sh(&format!("kubectl get -n kube-system configmap kubeadm-config -o yaml | sed '{script}' | kubectl replace -f -")).ok();
    };
    step("an API server that does not start is put back, and etcd with it");
    let before = first.sh(manifests).ok().out;
    edit("s/^    apiServer: {}$/    apiServer: {extraArgs: [{name: no-such-flag, value: x}]}/");
    first
        .sh("next/kubeadm upgrade apply --yes")
        .fails()
        .has(&["the manifests are as before", "no-such-flag"]);
    assert_eq!(first.sh(manifests).ok().out, before);
    edit("s/^    apiServer: {extraArgs.*/    apiServer: {}/");

    step("upgrade");
    first.sh("next/kubeadm upgrade apply --yes").ok();
    for machine in machines {
        machine.sh("next/kubeadm upgrade node").ok();
        assert_runs_next_build(machine);
    }
    first.sh("next/kubeadm upgrade plan").ok().has(&["up to date"]);
}

fn is_full_run() -> bool {
    prerequisites::has_builtin_store() && prerequisites::is_full_run()
}

/// Upstream's kubeadm, if this is a run that has it.
pub fn upstream_kubeadm() -> Option<String> {
    if !is_full_run() {
        return None;
    }
    Some(prerequisites::variable("CORTEN_TEST_KUBEADM")?.into_string().unwrap())
}

#[test]
fn three_control_planes_with_cortens_kubeadm() {
    if is_full_run() {
        let prepare = |machine: &IsolatedMachine| {
            write_config(machine, true);
            "kubeadm ".to_owned()
        };
        three_control_planes(prepare, true);
    }
}

#[test]
fn three_control_planes_with_upstreams_kubeadm() {
    let Some(program) = upstream_kubeadm() else { return };
    three_control_planes(|it| prepare_for_upstream(it, &program), false);
}
