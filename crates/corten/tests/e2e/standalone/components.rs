//! Tests the five standalone components, each as a process with upstream's flags and a kubeadm-style
//! identity, over HTTPS, with real containers and the real kubectl.
//!
//! Start reading at the test at the end. The code above it sets up and removes the certificates, network and
//! container runtime.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cri::containerd::{self, Containerd, Images};
use network::cni;
use pki::issue::{self, CertKeyPair, CertificateAuthority, Subject};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::cluster::{CORTEN, TIMEOUT, eventually, free_port, step};
use crate::task_panics;

const IMAGE: &str = "components.local/busybox:1";
const NODE: &str = "node-a";

const WEB: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: components.local/busybox:1
        command: [sh, -c, 'mkdir -p /www; echo answer > /www/index.html; echo begun; exec httpd -f -p 8080 -h /www']
        readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
"#;

const TOKEN: &str = r#"
apiVersion: v1
kind: Secret
metadata: {name: old-token, annotations: {kubernetes.io/service-account.name: default}}
type: kubernetes.io/service-account-token
"#;

fn plugins() -> Option<PathBuf> {
    ["/opt/cni/bin", "/usr/lib/cni"].map(PathBuf::from).into_iter().find(|dir| dir.join("bridge").is_file())
}

/// Whether this machine can run the test. If not, a skip is recorded.
fn can_run_cluster() -> bool {
    if !prerequisites::has_root() || !prerequisites::has_kubectl() {
        return false;
    }
    prerequisites::require_programs(&["containerd", "runc", "nft", "busybox", "curl"]);
    prerequisites::require_installed("the CNI plugins", plugins().is_some());
    true
}

#[track_caller]
/// The API server is at the bridge's address, which the machine's HTTP proxy cannot reach.
fn without_proxy(command: &mut Command) -> &mut Command {
    for name in ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"] {
        command.env_remove(name);
    }
    command
}

/// Runs a program to completion. Returns its standard output, or all its output as the error.
fn run(command: &mut Command) -> Result<String, String> {
    let output = without_proxy(command).stdin(Stdio::null()).output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    if output.status.success() { Ok(out.into_owned()) } else { Err(format!("{command:?}: {out}{err}")) }
}

/// One of the five components. Dropping it stops the process.
struct Program {
    name: &'static str,
    child: Child,
    log: PathBuf,
}

impl Program {
    fn stop(&mut self) {
        if matches!(self.child.try_wait(), Ok(Some(_))) {
            return;
        }
        let Ok(pid) = i32::try_from(self.child.id()) else { return };
        let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGTERM);
        let begin = Instant::now();
        while matches!(self.child.try_wait(), Ok(None)) {
            if begin.elapsed() > *TIMEOUT {
                let _ = self.child.kill();
                let _ = self.child.wait();
                eprintln!("{} did not end by itself", self.name);
                assert!(std::thread::panicking());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Where the program takes the order to make tasks panic.
    fn socket(&self) -> PathBuf {
        self.log.with_extension("sock")
    }

    fn exits_when_its_vital_tasks_panic(mut self) {
        let socket = self.socket();
        task_panics::process_exits(&socket, &task_panics::vital_tasks(&socket), || {
            Ok((self.child.try_wait().unwrap().ok_or("it runs")?, self.log()))
        });
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("=== {}\n{}", self.name, lines[lines.len().saturating_sub(40)..].join("\n"));
        }
    }
}

/// Certificates, network and container runtime of one cluster. Fields drop in order: programs first.
struct Machine {
    programs: Vec<Program>,
    dir: PathBuf,
    authority: CertificateAuthority,
    network: cni::Config,
    pods: String,
    services: String,
    /// The bridge's address, which is also the node IP and the API server's address.
    address: IpAddr,
    port: u16,
    containers: containerd::Config,
    stop: CancellationToken,
    containerd: Option<tokio::task::JoinHandle<Result<(), containerd::Error>>>,
    runtime: Runtime,
    _temporary: tempfile::TempDir,
}

impl Machine {
    fn new() -> Machine {
        let temporary = tempfile::Builder::new().prefix("five").rand_bytes(5).tempdir_in("/tmp").unwrap();
        let dir = temporary.path().to_owned();
        let runtime = Runtime::new().unwrap();

        // CIDRs that differ between concurrent runs.
        let second = 200 + std::process::id() % 40;
        let (pods, services) = (format!("10.{second}.0.0/17"), format!("10.{second}.128.0/24"));
        let names = cni::names(&dir);
        let network = cni::Config {
            network: names.table,
            bridge: names.bridge,
            pod_cidrs: vec![format!("10.{second}.0.0/24").parse().unwrap()],
            service_cidrs: vec![services.parse().unwrap()],
            conf_dir: dir.join("cni"),
            state_dir: dir.join("ipam"),
            mtu: None,
        };
        let address = *runtime.block_on(cni::setup(&network)).unwrap().gateways.first().unwrap();
        let authority = CertificateAuthority::new("kubernetes", None, jiff::Timestamp::now()).unwrap();
        let mut containers = containerd::Config::below(&dir.join("c"));
        containers.cni_conf_dir = network.conf_dir.clone();
        containers.cni_bin_dir = plugins().unwrap();
        let port = free_port();
        let stop = CancellationToken::new();
        let mut machine = Machine {
            programs: Vec::new(),
            dir,
            authority,
            network,
            pods,
            services,
            address,
            port,
            containers,
            stop,
            containerd: None,
            runtime,
            _temporary: temporary,
        };
        machine.start_containerd();
        machine.certificates();
        machine
    }

    fn start_containerd(&mut self) {
        let handle = self.runtime.handle().clone();
        let _inside = handle.enter();
        let containerd = Containerd::build(self.containers.clone()).unwrap();
        let handle = containerd.handle();
        self.containerd = Some(self.runtime.spawn(containerd.run(self.stop.clone())));
        let archive = self.dir.join("image.tar");
        let busybox = oci::Image::new(IMAGE).busybox(&prerequisites::find("busybox").unwrap()).unwrap();
        self.runtime.block_on(async {
            handle.ready().await.unwrap();
            let images = Images::new(&self.containers);
            let pause = oci::pause(&self.containers.sandbox_image).unwrap();
            for image in [pause, busybox.env("PATH", "/bin:/usr/bin")] {
                image.write_to(&archive).unwrap();
                images.import(&archive).await.unwrap();
            }
        });
    }

    fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) {
        File::create(self.dir.join(name)).and_then(|mut file| file.write_all(text.as_bytes())).unwrap();
    }

    fn pair(&self, name: &str, pair: &CertKeyPair) {
        self.write(&format!("{name}.crt"), &pair.certificate);
        self.write(&format!("{name}.key"), &pair.key);
    }

    fn certificates(&self) {
        let now = jiff::Timestamp::now();
        self.pair("ca", &self.authority.pair);
        let front = CertificateAuthority::new("front-proxy-ca", None, now).unwrap();
        self.pair("front-proxy-ca", &front.pair);
        self.pair(
            "front-proxy-client",
            &front.sign(&Subject::client("front-proxy-client", &[]), now).unwrap(),
        );
        self.write("sa.key", &issue::service_account_key().unwrap().0);
        let names = vec!["kubernetes".to_owned(), "localhost".to_owned()];
        for (name, subject) in [
            ("apiserver", Subject::server("kube-apiserver", names, vec![self.address])),
            ("serving", Subject::server(&format!("system:node:{NODE}"), Vec::new(), vec![self.address])),
            (
                "apiserver-kubelet-client",
                Subject::client("kube-apiserver-kubelet-client", &["system:masters"]),
            ),
            ("admin", Subject::client("kubernetes-admin", &["system:masters"])),
            ("kube-scheduler", Subject::client("system:kube-scheduler", &[])),
            ("kube-controller-manager", Subject::client("system:kube-controller-manager", &[])),
            ("kube-proxy", Subject::client("system:kube-proxy", &[])),
        ] {
            self.pair(name, &self.authority.sign(&subject, now).unwrap());
            let text = format!(
                "{{apiVersion: v1, kind: Config, current-context: c,\n\
                 clusters: [{{name: c, cluster: {{server: 'https://{}:{}', certificate-authority: ca.crt}}}}],\n\
                 contexts: [{{name: c, context: {{cluster: c, user: u}}}}],\n\
                 users: [{{name: u, user: {{client-certificate: {name}.crt, client-key: {name}.key}}}}]}}\n",
                self.address, self.port
            );
            self.write(&format!("{name}.conf"), &text);
        }
    }

    fn start(&mut self, name: &'static str, flags: &[String]) {
        step(name);
        let log = self.dir.join(format!("{name}.log"));
        let file = File::create(&log).unwrap();
        let mut command = Command::new(CORTEN);
        without_proxy(&mut command).arg(name).args(flags).stdin(Stdio::null()).current_dir(&self.dir);
        command.env(task_panics::SOCKET_VARIABLE, log.with_extension("sock"));
        command.env("NOTIFY_SOCKET", log.with_extension("notify")).env("WATCHDOG_USEC", "60000000");
        command.stdout(file.try_clone().unwrap()).stderr(file);
        self.programs.push(Program { name, child: command.spawn().unwrap(), log });
    }

    fn kubectl(&self, args: &str) -> Result<String, String> {
        self.kubectl_args(&args.split_whitespace().collect::<Vec<_>>())
    }

    fn kubectl_args(&self, args: &[&str]) -> Result<String, String> {
        let mut command = Command::new("kubectl");
        command.env("KUBECONFIG", self.dir.join("admin.conf")).env("HOME", &self.dir).args(args);
        run(&mut command)
    }

    #[track_caller]
    fn until(&self, args: &str, expect: &str) {
        eventually(&format!("kubectl {args} says {expect:?}"), || {
            let output = self.kubectl(args)?;
            if output.trim() == expect { Ok(()) } else { Err(output) }
        });
    }

    /// The requests that the API server's metrics count as rejected, for any user.
    #[track_caller]
    fn refused(&self) -> Vec<String> {
        let metrics = self.kubectl("get --raw /metrics").unwrap();
        let mut counts =
            metrics.lines().filter(|line| line.starts_with("apiserver_request_total{")).peekable();
        assert!(counts.peek().is_some(), "{metrics}");
        let refused = |line: &&str| line.contains("code=\"403\"") || line.contains("code=\"401\"");
        // A container runtime may refuse the WebSocket that kubectl tries first; SPDY comes next.
        let let_in = counts.filter(refused).filter(|line| !line.contains("subresource=\"exec\""));
        // Failed authentications appear only in the metric of attempts.
        let failed = [
            "authentication_attempts{result=\"error\"} ",
            "authentication_attempts{result=\"failure\"} ",
            "authorization_attempts_total{result=\"no-opinion\"} ",
        ]
        .map(|series| metrics.lines().find(|line| line.starts_with(series)).expect(series));
        let_in.chain(failed.into_iter().filter(|line| !line.ends_with(" 0"))).map(str::to_owned).collect()
    }

    fn api_server(&mut self) {
        let flags = [
            format!("--data-dir={}", self.path("store")),
            format!("--bind-address={}", self.address),
            format!("--advertise-address={}", self.address),
            format!("--secure-port={}", self.port),
            format!("--tls-cert-file={}", self.path("apiserver.crt")),
            format!("--tls-private-key-file={}", self.path("apiserver.key")),
            format!("--client-ca-file={}", self.path("ca.crt")),
            "--allow-privileged=true".to_owned(),
            "--authorization-mode=Node,RBAC".to_owned(),
            "--enable-bootstrap-token-auth=true".to_owned(),
            "--enable-admission-plugins=NodeRestriction".to_owned(),
            "--kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname".to_owned(),
            format!("--service-account-signing-key-file={}", self.path("sa.key")),
            format!("--service-account-key-file={}", self.path("sa.key")),
            "--service-account-issuer=https://kubernetes.default.svc.cluster.local".to_owned(),
            format!("--service-cluster-ip-range={}", self.services),
            format!("--kubelet-certificate-authority={}", self.path("ca.crt")),
            format!("--kubelet-client-certificate={}", self.path("apiserver-kubelet-client.crt")),
            format!("--kubelet-client-key={}", self.path("apiserver-kubelet-client.key")),
        ];
        self.start("kube-apiserver", &flags);
        eventually("the API server is ready", || self.kubectl("get --raw /readyz"));
    }

    /// The flags of the scheduler and the controller manager as kubeadm writes them.
    fn control_flags(&self, name: &str, port: u16) -> Vec<String> {
        let kubeconfig = self.path(&format!("{name}.conf"));
        vec![
            format!("--authentication-kubeconfig={kubeconfig}"),
            format!("--authorization-kubeconfig={kubeconfig}"),
            "--bind-address=127.0.0.1".to_owned(),
            format!("--kubeconfig={kubeconfig}"),
            "--leader-elect=true".to_owned(),
            format!("--secure-port={port}"),
        ]
    }

    fn controller_manager(&mut self, port: u16) {
        let mut flags = self.control_flags("kube-controller-manager", port);
        flags.extend([
            "--allocate-node-cidrs=true".to_owned(),
            format!("--cluster-cidr={}", self.pods),
            format!("--client-ca-file={}", self.path("ca.crt")),
            "--cluster-name=kubernetes".to_owned(),
            format!("--cluster-signing-cert-file={}", self.path("ca.crt")),
            format!("--cluster-signing-key-file={}", self.path("ca.key")),
            // The kubelet renews its certificates after 70 to 90 % of this.
            "--cluster-signing-duration=60s".to_owned(),
            "--controllers=*,bootstrapsigner,tokencleaner".to_owned(),
            "--node-monitor-grace-period=30s".to_owned(),
            format!("--requestheader-client-ca-file={}", self.path("front-proxy-ca.crt")),
            format!("--service-account-private-key-file={}", self.path("sa.key")),
            format!("--service-cluster-ip-range={}", self.services),
            format!("--root-ca-file={}", self.path("ca.crt")),
            "--use-service-account-credentials=true".to_owned(),
            "--node-monitor-grace-period=15s".to_owned(),
            "--node-monitor-period=1s".to_owned(),
        ]);
        self.start("kube-controller-manager", &flags);
    }

    /// Starts a kubelet with a bootstrap token and no certificate, as after `kubeadm join`.
    fn kubelet(&mut self) {
        self.kubectl(
            "create secret generic -n kube-system bootstrap-token-abcdef --type=bootstrap.kubernetes.io/token \
             --from-literal=token-id=abcdef --from-literal=token-secret=0123456789abcdef \
             --from-literal=usage-bootstrap-authentication=true",
        )
        .unwrap();
        self.kubectl(
            "create clusterrolebinding kubelet-bootstrap --clusterrole=system:node-bootstrapper \
             --group=system:bootstrappers",
        )
        .unwrap();
        let text = std::fs::read_to_string(self.dir.join("kube-proxy.conf")).unwrap();
        let (before, _) = text.split_once("user: {client-certificate").unwrap();
        self.write(
            "bootstrap-kubelet.conf",
            &format!("{before}user: {{token: abcdef.0123456789abcdef}}}}]}}\n"),
        );
        let healthz = free_port();
        self.write(
            "kubelet.yaml",
            &format!(
                "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n\
                 address: {address}\nport: {port}\nhealthzPort: {healthz}\n\
                 authentication: {{x509: {{clientCAFile: {ca}}}, webhook: {{enabled: true}}}}\n\
                 authorization: {{mode: Webhook}}\n\
                 cgroupRoot: /corten-five-{pid}\npodLogsDir: {logs}\n\
                 containerRuntimeEndpoint: {endpoint}\n\
                 tlsCertFile: {cert}\ntlsPrivateKeyFile: {key}\n\
                 rotateCertificates: true\ncgroupDriver: cgroupfs\n\
                 evictionHard: {{memory.available: 100Mi}}\n",
                address = self.address,
                port = free_port(),
                ca = self.path("ca.crt"),
                pid = std::process::id(),
                logs = self.path("logs"),
                endpoint = self.containers.endpoint(),
                cert = self.path("serving.crt"),
                key = self.path("serving.key"),
            ),
        );
        let flags = [
            format!("--config={}", self.path("kubelet.yaml")),
            format!("--bootstrap-kubeconfig={}", self.path("bootstrap-kubelet.conf")),
            format!("--kubeconfig={}", self.path("kubelet.conf")),
            format!("--cert-dir={}", self.path("pki")),
            format!("--hostname-override={NODE}"),
            format!("--node-ip={}", self.address),
            format!("--root-dir={}", self.path("k")),
        ];
        let systemd = std::os::unix::net::UnixDatagram::bind(self.dir.join("kubelet.notify")).unwrap();
        self.start("kubelet", &flags);
        systemd.set_nonblocking(true).unwrap();
        let mut message = [0; 10];
        eventually("systemd's watchdog is notified", || {
            systemd.recv(&mut message).map(drop).map_err(|e| e.to_string())
        });
        assert_eq!(&message, b"WATCHDOG=1");
    }

    /// Lets kubelets request client certificates, as kubeadm does.
    fn allow_certificates(&self) {
        for (who, group) in [("nodeclient", "system:bootstrappers"), ("selfnodeclient", "system:nodes")] {
            let role = format!("system:certificates.k8s.io:certificatesigningrequests:{who}");
            self.kubectl(&format!("create clusterrolebinding {who} --clusterrole={role} --group={group}"))
                .unwrap();
        }
    }

    /// Requests and approves a user's certificate, and returns the flags that use it.
    #[track_caller]
    fn user_certificate(&self, name: &str) -> String {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let request = params.serialize_request(&key).unwrap().pem().unwrap();
        let object = tree::json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
            "metadata": {"name": name}, "spec": {"request": STANDARD.encode(request), "usages": ["client auth"],
            "signerName": "kubernetes.io/kube-apiserver-client"}});
        self.write("request.json", &object.to_string());
        self.kubectl(&format!("create -f {}", self.path("request.json"))).unwrap();
        self.kubectl(&format!("certificate approve {name}")).unwrap();
        let certificate = eventually("the certificate", || {
            let text = self.kubectl(&format!("get csr {name} -o jsonpath={{.status.certificate}}"))?;
            if text.is_empty() { Err("none yet".to_owned()) } else { Ok(STANDARD.decode(text).unwrap()) }
        });
        let certificate = String::from_utf8(certificate).unwrap();
        self.pair(name, &CertKeyPair { certificate, key: key.serialize_pem() });
        let path = |kind: &str| self.path(&format!("{name}.{kind}"));
        format!("--client-certificate={} --client-key={}", path("crt"), path("key"))
    }

    /// The user that the API server authenticates with these flags.
    #[track_caller]
    fn who(&self, credentials: &str) -> String {
        let (server, authority) = (format!("https://{}:{}", self.address, self.port), self.path("ca.crt"));
        let flags = format!("--kubeconfig=/dev/null --server={server} --certificate-authority={authority}");
        let command = format!("{flags} {credentials} auth whoami -o jsonpath={{.status.userInfo.username}}");
        self.kubectl(&command).unwrap()
    }

    fn proxy(&mut self, healthz: u16, metrics: u16) {
        self.write(
            "proxy.yaml",
            &format!(
                "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nmode: nftables\n\
                 clientConnection: {{kubeconfig: kube-proxy.conf}}\nclusterCIDR: {}\n",
                self.pods
            ),
        );
        let flags = [
            format!("--config={}", self.path("proxy.yaml")),
            format!("--hostname-override={NODE}"),
            format!("--healthz-bind-address=127.0.0.1:{healthz}"),
            format!("--metrics-bind-address=127.0.0.1:{metrics}"),
        ];
        self.start("kube-proxy", &flags);
    }

    fn clean(&mut self) -> Result<(), String> {
        self.programs.clear();
        let to_message = |error: &dyn std::fmt::Display| error.to_string();
        run(Command::new(CORTEN).args(["kube-proxy", "--cleanup"]))?;
        self.stop.cancel();
        self.runtime.block_on(async {
            if let Some(containerd) = self.containerd.take() {
                let _ = containerd.await;
            }
            containerd::remove_all(&self.containers).await.map_err(|error| to_message(&error))?;
            cni::cleanup(&self.network).await.map_err(|error| to_message(&error))
        })?;
        for root in [self.dir.join("k"), self.dir.join("c")] {
            if root.exists() {
                linux::mount::unmount_below(&root).map_err(|error| to_message(&error))?;
            }
        }
        // The kubelet may have ended before it removed the last container's link.
        for entry in std::fs::read_dir("/var/log/containers").into_iter().flatten().flatten() {
            if std::fs::read_link(entry.path()).is_ok_and(|log| log.starts_with(&self.dir)) {
                let _ = std::fs::remove_file(entry.path());
            }
        }
        let groups = linux::cgroup::Cgroups::discover().map_err(|error| to_message(&error))?;
        let root = format!("/corten-five-{}", std::process::id());
        if groups.exists(&root) {
            groups.remove(&root).map_err(|error| to_message(&error))?;
        }
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.programs.is_empty() {
            for args in ["get pods -A -o wide", "get events -A", "get nodes -o wide"] {
                eprintln!("{}", self.kubectl(args).unwrap_or_else(|error| error));
            }
        }
        if let Err(error) = self.clean() {
            eprintln!("cleaning up: {error}");
            assert!(std::thread::panicking(), "cleaning up: {error}");
        }
    }
}

/// The response to `GET /` at this address.
fn ask(address: SocketAddr) -> Result<String, String> {
    let output = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        Ok(text)
    };
    output().map_err(|error| error.to_string())
}

/// The status code and body of an endpoint.
#[track_caller]
fn page(url: &str, args: &[&str]) -> (String, String) {
    let mut command = Command::new("curl");
    command.args(["-ksS", "--noproxy", "*", "--max-time", "20", "-w", "\n%{http_code}"]).args(args).arg(url);
    let output = eventually(url, || run(&mut command));
    let (body, code) = output.rsplit_once('\n').unwrap();
    (code.to_owned(), body.to_owned())
}

#[test]
fn five_programs() {
    if !can_run_cluster() || !life::own_machine::enter(CORTEN) {
        return;
    }
    let mut m = Machine::new();
    let ports: Vec<u16> = (0..4).map(|_| free_port()).collect();
    m.api_server();
    m.controller_manager(ports[0]);
    let flags = m.control_flags("kube-scheduler", ports[1]);
    m.start("kube-scheduler", &flags);
    m.kubelet();
    m.proxy(ports[2], ports[3]);

    step("the kubelet asks for a certificate with its token");
    m.allow_certificates();
    m.until("get csr -o jsonpath={.items[*].spec.username}", "system:bootstrap:abcdef");

    step("a user's certificate, and a token in a Secret");
    let credentials = m.user_certificate("jane");
    assert_eq!(m.who(&credentials), "jane");
    m.write("token.yaml", TOKEN);
    m.kubectl(&format!("apply -f {}", m.path("token.yaml"))).unwrap();
    let token = eventually("the token", || {
        let text = m.kubectl("get secret old-token -o jsonpath={.data.token}")?;
        if text.is_empty() { Err("none yet".to_owned()) } else { Ok(STANDARD.decode(text).unwrap()) }
    });
    let token = String::from_utf8(token).unwrap();
    let who = m.who(&format!("--token={token}"));
    assert_eq!(who, "system:serviceaccount:default:default");

    step("the node");
    eventually("the node is there", || m.kubectl(&format!("get node {NODE}")));
    m.kubectl(&format!("wait --for=condition=Ready node/{NODE} --timeout=80s")).unwrap();
    eventually("the default service account", || m.kubectl("get serviceaccount default"));

    step("a Deployment and its Service");
    m.write("web.yaml", WEB);
    m.kubectl(&format!("apply -f {}", m.path("web.yaml"))).unwrap();
    m.kubectl("rollout status deployment/web --timeout=80s").unwrap();
    let ip = m.kubectl("get service web -o jsonpath={.spec.clusterIP}").unwrap();
    let service = SocketAddr::new(ip.parse().unwrap(), 80);
    eventually("the Service answers", || {
        ask(service).and_then(|output| if output.contains("answer") { Ok(()) } else { Err(output) })
    });

    step("through the kubelet's server");
    assert_eq!(m.kubectl("logs deployment/web").unwrap().trim(), "begun");
    assert_eq!(m.kubectl("exec deployment/web -- cat /www/index.html").unwrap().trim(), "answer");

    step("health and metrics endpoints");
    m.kubectl("create serviceaccount monitor").unwrap();
    m.kubectl("create clusterrole monitor --verb=get --non-resource-url=/metrics").unwrap();
    m.kubectl("create clusterrolebinding monitor --clusterrole=monitor --serviceaccount=default:monitor")
        .unwrap();
    let monitor = format!("Authorization: Bearer {}", m.kubectl("create token monitor").unwrap().trim());
    let token = m.kubectl("create token default").unwrap();
    let other = format!("Authorization: Bearer {}", token.trim());
    for port in &ports[..2] {
        let at = |path: &str| format!("https://127.0.0.1:{port}{path}");
        for path in ["/healthz", "/livez", "/readyz"] {
            assert_eq!(page(&at(path), &[]), ("200".into(), "ok".into()), "{path}");
            assert_eq!(page(&at(path), &["--head"]).0, "200", "{path}");
        }
        for (header, expect) in
            [("X-None: 1", "403"), ("Authorization: Bearer x", "401"), (&other, "403"), (&monitor, "200")]
        {
            let (code, body) = page(&at("/metrics"), &["-H", header]);
            assert_eq!(code, expect, "{body}");
            assert_eq!(code == "200", body.contains("leader_election_master_status"), "{body}");
        }
        assert_eq!(page(&at("/nothing"), &["-H", &monitor]).0, "403");
    }
    for (name, expect) in [("admin", "200"), ("kube-proxy", "403")] {
        let (cert, key) = (m.path(&format!("{name}.crt")), m.path(&format!("{name}.key")));
        // No flag gives the scheduler their CA.
        for port in &ports[..2] {
            let metrics = format!("https://127.0.0.1:{port}/metrics");
            assert_eq!(page(&metrics, &["--cert", &cert, "--key", &key]).0, expect, "{name}");
        }
    }
    // The scheduler does not know this certificate's CA, and uses the token.
    let (cert, key) = (m.path("front-proxy-client.crt"), m.path("front-proxy-client.key"));
    for (header, expect) in [("X-None: 1", "401"), (&monitor, "200")] {
        let metrics = format!("https://127.0.0.1:{}/metrics", ports[1]);
        assert_eq!(page(&metrics, &["--cert", &cert, "--key", &key, "-H", header]).0, expect);
    }
    let metrics = |port: u16| page(&format!("https://127.0.0.1:{port}/metrics"), &["-H", &monitor]).1;
    for (port, lines) in [
        (
            ports[0],
            &[
                "leader_election_master_status{name=\"kube-controller-manager\"} 1",
                "# TYPE workqueue_adds_total counter",
                "workqueue_adds_total{name=\"deployment\"} ",
                "workqueue_depth{name=\"replicaset\"} 0",
                "workqueue_queue_duration_seconds_count{name=\"endpoint_slice\"} ",
                "workqueue_work_duration_seconds_bucket{le=\"+Inf\",name=\"namespace\"} ",
                "method=\"GET\"} ",
                "rest_client_requests_total{code=\"201\",host=\"",
                "leader_election_slowpath_total{name=\"kube-controller-manager\"} ",
                "workqueue_longest_running_processor_seconds{name=\"deployment\"} ",
                "# TYPE endpoint_slice_controller_syncs counter",
                "endpoint_slice_controller_syncs{result=\"success\"} ",
                "endpoint_slice_controller_num_endpoint_slices ",
                "node_collector_zone_size{zone=\"",
                "node_ipam_controller_cidrset_cidrs_allocations_total{clusterCIDR=\"",
                "root_ca_cert_publisher_sync_total{code=\"200\"} ",
                "process_resident_memory_bytes ",
            ][..],
        ),
        (
            ports[1],
            &[
                "scheduler_schedule_attempts_total{profile=\"default-scheduler\",result=\"scheduled\"} 2",
                "scheduler_pending_pods{queue=\"active\"} 0",
                "scheduler_pending_pods{queue=\"unschedulable\"} 0",
                "scheduler_scheduling_attempt_duration_seconds_count{",
                "scheduler_pod_scheduling_attempts_sum 2",
                "scheduler_cache_size{type=\"nodes\"} 1",
                "rest_client_request_duration_seconds_count{",
            ],
        ),
    ] {
        let text = metrics(port);
        for line in lines {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }

    step("the scheduler says why a pod waits");
    let overrides = r#"{"spec":{"nodeSelector":{"disk":"fast"}}}"#;
    m.kubectl(&format!("run choosy --image={IMAGE} --overrides={overrides}")).unwrap();
    m.until("get pod choosy -o jsonpath={.status.conditions[0].reason}", "Unschedulable");
    let at = format!("https://127.0.0.1:{}/debug/explain-pod/default/choosy", ports[1]);
    m.kubectl("create serviceaccount operator").unwrap();
    m.kubectl(
        "create clusterrolebinding operator --clusterrole=cluster-admin --serviceaccount=default:operator",
    )
    .unwrap();
    let operator = format!("Authorization: Bearer {}", m.kubectl("create token operator").unwrap().trim());
    let (code, body) = page(&at, &["-H", &operator]);
    assert_eq!(code, "200", "{body}");
    assert!(body.contains(&format!("label the node disk=fast, on {NODE}")), "{body}");
    assert_eq!(page(&at, &["-H", &monitor]).0, "403");
    m.kubectl("delete pod choosy").unwrap();

    step("a front proxy names the user");
    let at = format!("https://127.0.0.1:{}/metrics", ports[0]);
    let proxy = |name: &str, headers: &[&str]| {
        let (cert, key) = (m.path(&format!("{name}.crt")), m.path(&format!("{name}.key")));
        let mut args = vec!["--cert", &cert, "--key", &key];
        headers.iter().for_each(|header| args.extend(["-H", header]));
        page(&at, &args).0
    };
    let monitoring = "X-Remote-User: system:serviceaccount:default:monitor";
    assert_eq!(proxy("front-proxy-client", &[monitoring]), "200");
    assert_eq!(proxy("front-proxy-client", &["X-Remote-User: x", "X-Remote-Group: system:masters"]), "200");
    assert_eq!(proxy("front-proxy-client", &["X-Remote-User: x"]), "403");
    assert_eq!(proxy("kube-proxy", &[monitoring]), "403");
    let (code, body) = page(&format!("http://127.0.0.1:{}/healthz", ports[2]), &[]);
    assert_eq!(code, "200", "{body}");
    assert!(body.contains("lastUpdated"), "{body}");
    let (code, body) = page(&format!("http://127.0.0.1:{}/metrics", ports[3]), &[]);
    assert!(code == "200" && body.contains("kubeproxy_sync_proxy_rules"), "{body}");
    assert_eq!(page(&format!("http://127.0.0.1:{}/proxyMode", ports[3]), &[]).1, "nftables");

    step("the kubelet renews its certificate under its own name, since it lasts so little");
    let current = m.dir.join("pki/kubelet-client-current.pem");
    eventually("the link leads to the second certificate", || {
        // The directory comes with the first certificate.
        let files = std::fs::read_dir(m.dir.join("pki")).map_or(0, Iterator::count);
        if files >= 3 { Ok(()) } else { Err(format!("{files} files beside {}", current.display())) }
    });
    assert!(current.exists());
    let result = m.kubectl("get csr -o jsonpath={.items[*].spec.username}").unwrap();
    assert!(result.contains(&format!("system:node:{NODE}")), "{result}");

    step("every controller under its own name");
    for (verb, what) in [("create", "pods"), ("update", "deployments.apps"), ("delete", "namespaces")] {
        let result = format!("auth can-i {verb} {what} --as=system:kube-controller-manager");
        assert!(m.kubectl(&result).is_err(), "{verb} {what} needs no identity of a controller's");
    }
    // The last one has had nothing to do yet.
    for account in [
        "deployment-controller",
        "replicaset-controller",
        "endpointslice-controller",
        "node-controller",
        "ttl-after-finished-controller",
    ] {
        m.kubectl(&format!("get serviceaccount -n kube-system {account}")).unwrap();
    }

    assert_eq!(m.refused(), Vec::<String>::new());

    step("scaling, garbage collection, a namespace's end");
    m.kubectl("scale deployment/web --replicas=1").unwrap();
    m.until("get pods -o jsonpath={.items[*].status.phase}", "Running");
    m.kubectl("create namespace other").unwrap();
    m.kubectl("create configmap -n other c --from-literal=a=b").unwrap();
    m.kubectl(&format!("create deployment -n other d --image={}", m.containers.sandbox_image)).unwrap();
    m.kubectl("rollout status -n other deployment/d --timeout=80s").unwrap();
    m.kubectl("delete namespace other --timeout=80s").unwrap();
    m.kubectl("delete deployment web --wait=false").unwrap();
    m.until("get replicasets,pods -A -o name", "");
    m.kubectl("delete service web").unwrap();
    m.until("get endpointslices -l kubernetes.io/service-name=web -o name", "");

    step("no request was refused");
    // A terminating namespace accepts no new pods and events. That is admission, not RBAC.
    let mut refused = m.refused();
    refused.retain(|line| !line.contains("resource=\"pods\"") && !line.contains("resource=\"events\""));
    assert_eq!(refused, Vec::<String>::new());
    for program in &m.programs {
        let log = program.log();
        let refused: Vec<&str> =
            log.lines().filter(|line| line.to_lowercase().contains("forbidden")).collect();
        assert!(refused.is_empty(), "{}: {refused:#?}", program.name);
    }

    step("every task that can be restarted panics");
    let kubelet = m.programs.iter().find(|program| program.name == "kubelet").unwrap().socket();
    eventually("the tasks of the deleted pods have ended", || {
        let tasks = task_panics::inject(&kubelet, &[])?;
        if tasks.contains_key("kubelet/pod-worker") { Err("a pod is left".to_owned()) } else { Ok(()) }
    });
    std::thread::scope(|threads| {
        for socket in m.programs.iter().map(Program::socket) {
            threads.spawn(move || task_panics::each_is_restarted(&socket));
        }
    });

    step("a node that stops reporting");
    m.programs
        .extract_if(.., |program| program.name == "kubelet")
        .for_each(Program::exits_when_its_vital_tasks_panic);
    m.until(
        &format!("get node {NODE} -o jsonpath={{.status.conditions[?(@.type==\"Ready\")].status}}"),
        "Unknown",
    );
    m.kubectl(&format!("delete node {NODE}")).unwrap();

    step("every vital task panics");
    m.programs.sort_by_key(|program| program.name == "kube-apiserver");
    m.programs.drain(..).for_each(Program::exits_when_its_vital_tasks_panic);
    m.clean().unwrap();
}

#[test]
fn a_lax_umask_lets_no_others_write() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("sa.key"), issue::service_account_key().unwrap().0).unwrap();
    let (port, log) = (free_port(), dir.path().join("log"));
    let script = format!(
        "umask 0; exec \"$0\" kube-apiserver --cert-dir=certs --data-dir=store --secure-port={port} \
         --service-account-signing-key-file=sa.key --bind-address=127.0.0.1 --advertise-address=192.0.2.1"
    );
    let mut command = Command::new("sh");
    command.args(["-c", script.as_str(), CORTEN]).current_dir(&dir);
    let child = command.stderr(File::create(&log).unwrap()).spawn().unwrap();
    let _program = Program { name: "kube-apiserver", child, log };
    let made = eventually("its directory", || dir.path().join("certs").metadata().map_err(|e| e.to_string()));
    assert_eq!(made.permissions().mode() & 0o777, 0o755);
}

/// As controller-runtime's envtest and upstream's scripts start it: with `--cert-dir`, and no certificate
/// file.
#[test]
fn the_api_server_finds_or_makes_its_certificate() {
    if !can_run_cluster() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("sa.key"), issue::service_account_key().unwrap().0).unwrap();
    let serves = || {
        let (port, log) = (free_port(), dir.path().join("log"));
        let flags = "kube-apiserver --cert-dir=certs --data-dir=store --service-account-signing-key-file=sa.key \
                     --bind-address=127.0.0.1 --advertise-address=192.0.2.1 --runtime-config=api/v1";
        let mut command = Command::new(CORTEN);
        command.args(flags.split(' ')).arg(format!("--secure-port={port}")).current_dir(&dir);
        let child = command.stderr(File::create(&log).unwrap()).spawn().unwrap();
        let _program = Program { name: "kube-apiserver", child, log };
        let ask = ["-fsS", "--cacert", "certs/apiserver.crt", &format!("https://127.0.0.1:{port}/readyz")];
        eventually("it is ready, and its certificate verifies", || {
            run(Command::new("curl").args(ask).current_dir(&dir))
        });
        std::fs::read(dir.path().join("certs/apiserver.crt")).unwrap()
    };
    assert_eq!(serves(), serves());
}

#[test]
fn the_api_server_takes_no_client_for_a_proxy_and_tells_which_configuration_it_has() {
    if !can_run_cluster() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    write("sa.key", &issue::service_account_key().unwrap().0);
    let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\n";
    write("who", head);
    write("tokens", "t,root,0,system:masters");
    let (port, log) = (free_port(), dir.path().join("log"));
    let command = || {
        let flags = "kube-apiserver --cert-dir=certs --data-dir=store --service-account-signing-key-file=sa.key \
                     --bind-address=127.0.0.1 --advertise-address=192.0.2.1 --authentication-config=who --token-auth-file=tokens";
        let mut command = Command::new(CORTEN);
        command.args(flags.split(' ')).arg(format!("--secure-port={port}")).current_dir(&dir);
        command
    };
    let child = command().stderr(File::create(&log).unwrap()).spawn().unwrap();
    let _program = Program { name: "kube-apiserver", child, log };
    let series = |name: &str, label: &str| {
        let ask = ["-fsSk", "-H", "Authorization: Bearer t", &format!("https://127.0.0.1:{port}/metrics")];
        let name = format!("apiserver_authentication_config_controller_{name}{{apiserver_id_hash=");
        eventually(&name, || {
            let text = run(Command::new("curl").args(ask))?;
            let line = text.lines().find(|line| line.starts_with(&name) && line.contains(label));
            line.map(str::to_owned).ok_or_else(|| format!("none with {label}"))
        })
    };
    let first = series("last_config_info", "");
    for (text, status, stays) in
        [("nonsense", "failure", true), (&format!("{head}jwt: []"), "success", false)]
    {
        write("next", text);
        std::fs::rename(dir.path().join("next"), dir.path().join("who")).unwrap();
        assert!(series("automatic_reloads_total", status).ends_with(" 1"));
        assert_eq!(series("last_config_info", "") == first, stays);
    }
    // Nothing listens there.
    let second = series("last_config_info", "");
    let jwt = "jwt: [{issuer: {url: 'https://127.0.0.1:1', audiences: [a]}, claimMappings: {username: {claim: sub, prefix: ''}}}]";
    write("next", &format!("{head}{jwt}"));
    std::fs::rename(dir.path().join("next"), dir.path().join("who")).unwrap();
    series("automatic_reloads_total", "failure\"} 2");
    assert_eq!(series("last_config_info", ""), second);

    // Its port is taken, so it exits in any case.
    let same = ["--client-ca-file=certs/apiserver.crt", "--requestheader-client-ca-file=certs/apiserver.crt"];
    let message = run(command().args(same)).unwrap_err();
    assert!(message.contains("have a certificate in common"), "{message}");
}
