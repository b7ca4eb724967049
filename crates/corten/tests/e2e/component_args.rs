//! The settings of `up` that configure the components, across a restart that changes them.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;
use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use super::cluster::{Cluster, IMAGE, can_run_cluster, eventually, free_port, run, step, stop};

const FILES: [(&str, &str); 5] = [
    (
        "audit.yaml",
        "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata, verbs: [create]}]\n",
    ),
    ("tokens.csv", "sesame,ali,1,system:masters\n"),
    ("resolv.conf", "nameserver 127.0.0.9\nsearch given.example\n"),
    (
        "scheduler.yaml",
        "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n\
         profiles: [{schedulerName: default-scheduler}, {schedulerName: mine}]\n",
    ),
    (
        "kubelet.yaml",
        "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n\
         kubeReserved: {cpu: 100m}\ncontainerLogMonitorInterval: 3s\n",
    ),
];

/// It mounts `/var/log` as a log collector does.
fn start_pod(c: &Cluster, name: &str) {
    c.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  terminationGracePeriodSeconds: 0\n  \
         schedulerName: mine\n  tolerations: [{{operator: Exists, effect: NoSchedule}}]\n  \
         volumes: [{{name: logs, hostPath: {{path: /var/log}}}}]\n  containers:\n  \
         - {{name: c, image: '{IMAGE}', command: [sh, -c, 'echo hello; exec sleep 100000'],\n     \
         volumeMounts: [{{name: logs, mountPath: /var/log, readOnly: true}}]}}\n"
    ));
    c.until_field("default", &format!("pod/{name}"), "{.status.phase}", "Running");
}

fn names_in(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Gives this thread and the programs that it starts an empty `/var`, whose `log` is in `home`.
fn use_private_var(home: &Path) {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    for words in ["--make-rslave /", "-t tmpfs var /var", "--make-rshared /"] {
        run(Command::new("mount").args(words.split(' ')), "").ok();
    }
    for folder in [Path::new("/var/lib"), &home.join("log")] {
        fs::create_dir(folder).unwrap();
    }
    symlink("/run", "/var/run").unwrap();
    symlink(home.join("log"), "/var/log").unwrap();
}

#[test]
fn settings_take_effect_and_change_at_the_next_start() {
    if can_run_cluster() {
        std::thread::spawn(walk_through).join().unwrap();
    }
}

fn walk_through() {
    let c = Cluster::prepare(&["--node-name=n"]).unwrap();
    use_private_var(&c.home);
    for (name, text) in FILES {
        fs::write(c.home.join(name), text).unwrap();
    }
    let metrics = format!("127.0.0.1:{}", free_port());
    let up = |more: &str| {
        let line = format!(
            "--kube-apiserver-arg audit-policy-file=HOME/audit.yaml --kube-apiserver-arg audit-log-path=HOME/audit.log \
             --kube-scheduler-arg config=HOME/scheduler.yaml --kubelet-arg --config=HOME/kubelet.yaml \
             --kubelet-arg container-log-max-size=1Ki --kube-proxy-arg metrics-bind-address={metrics} {more}"
        );
        let line = line.replace("HOME", c.home.to_str().unwrap());
        c.up_with(&line.split_whitespace().collect::<Vec<_>>()).ok();
    };
    let node = |path: &str| c.field("default", "node/n", path).ok().out;
    let labels = "{.metadata.labels.disk} {.metadata.labels.zone} {.metadata.labels.mine} \
                  {.metadata.labels.node-role\\.kubernetes\\.io/worker} \
                  {.metadata.labels.node-role\\.kubernetes\\.io/control-plane}";
    let taints = || {
        let all = c.words("default", "node/n", "{range .spec.taints[*]}{.key}={.value} {end}");
        all.into_iter().filter(|taint| !taint.starts_with("node.kubernetes.io/")).collect::<Vec<_>>()
    };
    let by_name = |name: &str| c.kubectl(&["--tls-server-name", name, "get", "--raw=/healthz"]);
    let built_in_metrics = || c.kubectl(&["api-versions"]).ok().out.contains("metrics.k8s.io");

    step("the first start");
    up("--tls-san kube.site.example --tls-san 192.0.2.50,*.lan.example --service-node-port-range 80-32767 \
        --write-kubeconfig-mode 640 --write-kubeconfig-group 4711 --max-pods 300 --system-reserved cpu=400m \
        --node-label disk=ssd,zone=a,node-role.kubernetes.io/worker=yes --resolv-conf HOME/resolv.conf \
        --node-taint only=infra:NoSchedule --node-taint old=1:NoSchedule \
        --kube-apiserver-arg token-auth-file=HOME/tokens.csv --kube-apiserver-arg tls-min-version=VersionTLS13 \
        --kube-apiserver-arg default-not-ready-toleration-seconds=7 --kube-apiserver-arg anonymous-auth=false \
        --kube-controller-manager-arg node-cidr-mask-size=25 --kube-controller-manager-arg kube-api-qps=5");
    assert_eq!(node(labels), "ssd a  yes true");
    assert_eq!(taints(), ["old=1", "only=infra"]);
    assert_eq!(node("{.status.allocatable.pods}"), "300");
    let cpus: u32 = node("{.status.capacity.cpu}").parse().unwrap();
    assert_eq!(node("{.status.allocatable.cpu}"), format!("{}m", cpus * 1000 - 500));
    let problems = c.dir.join("corten.state/problems");
    let problems: String =
        names_in(&problems).iter().flat_map(|name| fs::read_to_string(problems.join(name))).collect();
    for expect in ["/25 has 125 addresses", "--kube-api-qps has no effect"] {
        assert!(problems.contains(expect), "{problems}");
    }
    let kubeconfig = c.kubeconfig().metadata().unwrap();
    assert_eq!((kubeconfig.mode() & 0o777, kubeconfig.gid()), (0o640, 4711));

    step("the API server");
    for name in ["kube.site.example", "192.0.2.50", "any.lan.example"] {
        by_name(name).ok();
    }
    assert_eq!(c.curl("/version", &[]).0, 401);
    assert_eq!(c.curl("/api/v1/nodes", &["-H", "Authorization: Bearer sesame"]).0, 200);
    let curl = |args: &[&str]| run(Command::new("curl").args(["-sSk", "--noproxy", "*"]).args(args), "");
    curl(&["--tls-max", "1.2", &format!("https://127.0.0.1:{}", c.port)]).fails();
    c.kubectl(&["create", "service", "nodeport", "low", "--tcp=80", "--node-port=81", "--dry-run=server"])
        .ok();
    assert!(built_in_metrics());
    curl(&[&format!("http://{metrics}/proxyMode")]).ok().has(&["nftables"]);

    step("a pod of the second scheduler profile");
    start_pod(&c, "old");
    assert!(c.words("default", "pod/old", "{..tolerationSeconds}").contains(&"7".to_owned()));
    c.sh("default", "old", "cat /etc/resolv.conf").ok().has(&["given.example"]);
    assert!(fs::read_to_string(c.home.join("audit.log")).unwrap().contains("/namespaces/default/pods"));
    assert!(names_in(Path::new("/var/log")).is_empty());
    c.kubectl(&["label", "node", "n", "mine=1"]).ok();
    c.kubectl(&["taint", "node", "n", "mine=1:NoSchedule"]).ok();

    step("other settings, and now it is the default data directory");
    stop(&c.dir);
    symlink(&c.dir, "/var/lib/corten").unwrap();
    up("--tls-san other.example --disable metrics --node-label disk=nvme --node-taint only=apps:NoSchedule");
    assert_eq!(node(labels), "nvme  1  true");
    assert_eq!(taints(), ["mine=1", "only=apps"]);
    by_name("other.example").ok();
    by_name("kube.site.example").fails().has(&["certificate is valid for"]);
    assert!(!built_in_metrics());

    step("a collector finds the logs of new and old pods");
    start_pod(&c, "new");
    let collect = "cat /var/log/containers/new_default_c-*.log /var/log/pods/*/c/0.log | grep -c hello";
    eventually("three lines", || c.sh("default", "new", collect).is("3"));

    step("the old pod's log is read, rotated and deleted");
    eventually("its log", || c.kubectl(&["logs", "old"]).is("hello"));
    let uid = c.field("default", "pod/old", "{.metadata.uid}").ok().out;
    let logs = Path::new("/var/log/pods").join(format!("default_old_{uid}"));
    c.sh("default", "old", "seq 500 > /proc/1/fd/1").ok();
    let names = || names_in(&logs.join("c"));
    eventually("it is rotated", || if names().len() > 1 { Ok(()) } else { Err(names().join(" ")) });
    c.sh("default", "old", "echo later > /proc/1/fd/1").ok();
    eventually("the new line", || c.kubectl(&["logs", "old", "--tail=1"]).is("later"));
    c.kubectl(&["delete", "pod", "old"]).ok();
    eventually("its logs are gone", || if logs.exists() { Err("they are there") } else { Ok(()) });
}
