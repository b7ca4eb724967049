//! Tests a second node, in a network namespace connected to the host and with its own data directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use apimachinery::clock::Clock as _;
use life::shared_root;
use linux::netns::Namespace;
use linux::time::SystemClock;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_machine::Switch;

use super::cluster::{CORTEN, Cluster, CommandOutput, IMAGE, busybox_archive, eventually, run, step, stop};
use super::network_host::NetworkHost;
use super::stalls::StallDetector;

/// A pod on each node, which records in its own volume that it has reached the Service by name.
const PODS: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: NODE}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: NODE, labels: {app: web}}
spec:
  nodeSelector: {kubernetes.io/hostname: NODE}
  terminationGracePeriodSeconds: 0
  containers:
  - name: web
    image: e2e.local/busybox:1
    command:
    - sh
    - -c
    - |
      while sleep 1; do curl -sS -f --max-time 5 http://web.default/ >> /data/answers; done &
      mkdir /www; hostname > /www/index.html; exec httpd -f -p 8080 -h /www
    volumeMounts: [{name: data, mountPath: /data}]
    readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
  volumes: [{name: data, persistentVolumeClaim: {claimName: NODE}}]
---
"#;

const SERVICE: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}], sessionAffinity: ClientIP}
"#;

const NODE: &str = r#"
apiVersion: v1
kind: Node
metadata: {name: second, labels: {kubernetes.io/hostname: second}}
spec: {podCIDR: RANGE}
"#;

pub struct Machine {
    pub address: String,
    pub dir: PathBuf,
    pub network: NetworkHost,
    /// It connects this machine and the test's, which is its default gateway.
    pub switch: Switch,
    /// The name of the link in the test's machine.
    pub gateway_link: String,
}

/// The address of the machine that tests run on, in the network of that number.
pub fn here(network: u8) -> String {
    format!("10.203.{network}.1")
}

impl Machine {
    pub fn new(dir: PathBuf, network: u8) -> Machine {
        Machine::with_prefix_length(dir, network, 30)
    }

    pub fn with_prefix_length(dir: PathBuf, network: u8, length: u8) -> Machine {
        let (gateway, address) = (here(network).parse().unwrap(), format!("10.203.{network}.2"));
        let switch = Switch::with_external_gateway(std::net::IpAddr::V4(gateway)).unwrap();
        let gateway_link = format!("e2e{}n{network}", std::process::id());
        let interface = shared_root::interface(gateway, length);
        switch.add_link(&Namespace::current().unwrap(), &gateway_link, &interface).unwrap();
        let network = NetworkHost::new(&switch, &address, length);
        Machine { address, dir, network, switch, gateway_link }
    }

    /// `corten COMMAND --data-dir D ARGS`, whatever it exits with.
    pub fn try_corten(&self, command: &str, args: &[&str]) -> CommandOutput {
        run(self.network.command(CORTEN).args([command, "--data-dir"]).arg(&self.dir).args(args), "")
    }

    #[track_caller]
    pub fn corten(&self, command: &str, args: &[&str]) -> CommandOutput {
        self.try_corten(command, args).ok()
    }

    /// Stops its process, and leaves its pods running.
    pub fn stop(&self) {
        stop(&self.dir);
    }

    /// Becomes the node `second`.
    #[track_caller]
    pub fn join(&self, c: &Cluster) {
        std::fs::create_dir_all(self.dir.join("images")).unwrap();
        busybox_archive(IMAGE, &self.dir.join("images/busybox.tar"));
        let line = c.corten(&["token", "create"], &[]).ok().out;
        let own = ["--detach", "--node-name", "second", "--node-ip", &self.address];
        self.corten("join", &Vec::from_iter(line.split_whitespace().skip(2).chain(own)))
            .has(&["node second is Ready"]);
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let down = ["down", "--purge-all", "--yes", "--grace-period=0", "--data-dir"];
        let _ = self.network.command(CORTEN).args(down).arg(&self.dir).status();
    }
}

#[test]
fn another_machine_joins() {
    let Some(c) = Cluster::prepare(&["--node-name", "first", "--node-ip", &here(77)]) else { return };
    step("two machines");
    let machine = Machine::new(c.home.join("n"), 77);
    c.up().ok();
    step("the second joins");
    machine.join(&c);
    machine.corten("status", &[]).has(&["second: Ready"]);
    c.corten(&["status"], &[]).ok().has(&["first: Ready", "second: Ready"]);

    step("pods on both reach each other, Services and names");
    c.apply(&format!("{}{}{SERVICE}", PODS.replace("NODE", "first"), PODS.replace("NODE", "second")));
    c.kubectl(&["wait", "pod", "-l", "app=web", "--for=condition=Ready", "--timeout=110s"]).ok();
    for (from, to) in [("first", "second"), ("second", "first")] {
        let address = c.field("default", &format!("pod/{to}"), "{.status.podIP}").ok().out;
        let ask = |url: &str| c.sh("default", from, &format!("curl -sS -f --max-time 10 {url}"));
        eventually("the other pod answers", || ask(&format!("http://{address}:8080/")).is(to));
        eventually("the Service answers", || ask("http://web.default/").done());
        // With session affinity, the first pod that responds always does.
        let first = ask("http://web.default/").ok().out;
        for _ in 0..10 {
            assert_eq!(ask("http://web.default/").ok().out, first);
        }
    }

    step("each has its volume on its own node");
    let volume = |node: &str| {
        c.until_field("default", &format!("pvc/{node}"), "{.status.phase}", "Bound");
        c.field("default", &format!("pvc/{node}"), "{.spec.volumeName}").ok().out
    };
    let volumes =
        [c.dir.join("volumes").join(volume("first")), machine.dir.join("volumes").join(volume("second"))];
    let size_of = |at: usize| std::fs::metadata(volumes[at].join("answers")).map_or(0, |file| file.len());
    let more = || {
        let before = [size_of(0), size_of(1)];
        eventually("the Service answers both by its name", || {
            let now = [size_of(0), size_of(1)];
            if now[0] > before[0] && now[1] > before[1] { Ok(()) } else { Err(format!("{before:?} {now:?}")) }
        });
    };
    more();

    let listed = c.corten(&["volume", "ls"], &["-o", "json"]).ok().json();
    for (index, node) in ["first", "second"].into_iter().enumerate() {
        let volume = &listed["volumes"][index];
        let is_measured = volume["state"] == "Available" && volume["usedBytes"].as_u64() > Some(0);
        assert!(volume["node"] == node && is_measured, "{listed}");
    }

    step("the second node has names without the first one's process");
    kill(Pid::from_raw(c.pid()), Signal::SIGKILL).unwrap();
    let more_on_second = || {
        let before = size_of(1);
        eventually("the Service answers by its name", || {
            let now = size_of(1);
            if now > before + 20 { Ok(()) } else { Err(format!("{before} {now}")) }
        });
    };
    more_on_second();

    step("and after a restart of its own");
    machine.stop();
    std::thread::scope(|scope| {
        scope.spawn(|| machine.corten("up", &["--detach"]).has(&["node second is Ready"]));
        more_on_second();
        c.up().ok();
    });
    more();

    step("its pod follows it into another range");
    let range = c.field("default", "node/second", "{.spec.podCIDR}").ok().out;
    let net = format!("{}.77", range.rsplitn(3, '.').last().unwrap());
    c.kubectl(&["delete", "node", "second"]).ok();
    c.apply(&NODE.replace("RANGE", &format!("{net}.0/24")));
    c.until_field("default", "pod/second", "{.status.podIP}", &format!("{net}.2"));
    let ask = format!("curl -sS -f --max-time 10 http://{net}.2:8080/");
    eventually("it answers there", || c.sh("default", "first", &ask).is("second"));
    more_on_second();

    step("started again as it was, but for its copy of the CA, which is about to expire");
    machine.corten("down", &[]);
    let read = |dir: &Path, name: &str| std::fs::read_to_string(dir.join("pki").join(name)).unwrap();
    std::fs::write(machine.dir.join("pki/ca.crt"), ending_in(1, &read(&c.dir, "ca.key"))).unwrap();
    machine.corten("up", &["--detach"]).has(&["node second is Ready"]);
    eventually("it has the cluster's", || {
        if read(&machine.dir, "ca.crt") == read(&c.dir, "ca.crt") {
            Ok(())
        } else {
            Err("it has the old one")
        }
    });

    step("a volume goes with its claim, on the node that has it");
    for (node, volume) in ["first", "second"].iter().zip(&volumes) {
        c.kubectl(&["delete", "--wait=false", &format!("pod/{node}"), &format!("pvc/{node}")]).ok();
        eventually("the directory is gone", || if volume.exists() { Err("it is there") } else { Ok(()) });
    }
    eventually("no volume is left", || c.kubectl(&["get", "pv", "-o", "name"]).is(""));
}

#[test]
fn a_joined_machine_renews_its_certificates() {
    // It mostly waits for certificates to expire.
    if !prerequisites::is_full_run() {
        return;
    }
    let here = here(78);
    let flags = ["--node-name", "first", "--node-ip", &here, "--certificate-validity-period=40s"];
    let Some(c) = Cluster::prepare(&flags) else { return };
    let machine = Machine::new(c.home.join("n"), 78);
    let stalls = StallDetector::start();
    c.up().ok();
    machine.join(&c);
    let pid = || std::fs::read_to_string(machine.dir.join("corten.pid")).unwrap();
    let process = pid();
    let pod = ["run", "p", "--image", IMAGE, "--overrides", r#"{"spec": {"nodeName": "second"}}"#];
    let pod = [&pod[..], &["--", "sh", "-c", "echo here; exec sleep 100000"]].concat();
    stalls.assert_ok("the pod is created", || c.kubectl(&pod).done());
    // The certificate that kubectl has read may expire while it waits.
    eventually("the pod is ready", || c.kubectl(&["wait", "pod/p", "--for=condition=Ready"]).done());

    step("three certificates of each sort, in one process, and the kubelet answers at all times");
    let mut seen = [BTreeSet::new(), BTreeSet::new()];
    eventually("three certificates of each sort", || {
        for (sort, seen) in ["client", "server"].iter().zip(&mut seen) {
            let link = machine.dir.join(format!("pki/kubelet-{sort}-current.pem"));
            seen.insert(std::fs::read_link(link).unwrap());
        }
        stalls.assert_prints("here", || c.kubectl(&["logs", "p"]));
        if seen.iter().all(|seen| seen.len() >= 3) { Ok(()) } else { Err(format!("{seen:?} so far")) }
    });
    assert_eq!(pid(), process);
    stalls.assert_prints("second: Ready", || c.corten(&["status"], &[]));
    stalls.assert_prints("second: Ready", || machine.try_corten("status", &[]));
    stalls.assert_prints("still here", || c.kubectl(&["exec", "p", "--", "echo", "still", "here"]));

    step("it is off until both have expired, and its copy of the CA too, and comes back by itself");
    machine.stop();
    eventually("two expired certificates", || {
        let mut list = Command::new(CORTEN);
        let listed = run(list.args(["certificate", "ls", "--data-dir"]).arg(&machine.dir), "").ok();
        if listed.out.matches(" expired ").count() == 2 { Ok(()) } else { Err(listed) }
    });
    let key = std::fs::read_to_string(c.dir.join("pki/ca.key")).unwrap();
    std::fs::write(machine.dir.join("pki/ca.crt"), ending_in(-1, &key)).unwrap();
    machine.corten("up", &["--detach"]).has(&["node second is Ready"]);
    eventually("the pod's log", || c.kubectl(&["logs", "p"]).is("here"));
}

/// An older certificate of the cluster CA.
fn ending_in(days: i64, key: &str) -> String {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "kubernetes");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let now = time::OffsetDateTime::from_unix_timestamp(SystemClock.now().as_second()).unwrap();
    params.not_after = now + time::Duration::days(days);
    params.self_signed(&rcgen::KeyPair::from_pem(key).unwrap()).unwrap().pem()
}
