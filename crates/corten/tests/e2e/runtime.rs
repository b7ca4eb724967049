//! containerd: the cluster's own with its registries, drop-ins and snapshotters, and an
//! external one.
//!
//! Each test has a network namespace of its own, so that a pull which falls back to the real registry goes
//! nowhere.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use cri::containerd::{Config, DropIn};
use cri::v1;

use super::cluster::{
    BackgroundProcess, CORTEN, Cluster, IMAGE, busybox_archive, can_run_cluster, container_processes,
    eventually, find, ip, run, step, stop,
};
use super::registry::Registry;

pub fn isolated(test: impl FnOnce() + Send) {
    // An external etcd is unreachable from a private network namespace.
    if can_run_cluster() && prerequisites::has_builtin_store() {
        let test = || {
            ip("link set lo up");
            test();
        };
        linux::netns::Namespace::new().unwrap().run(test).unwrap();
    }
}

/// The recorded problems, one JSON object a line.
pub fn problems(c: &Cluster) -> String {
    let files = fs::read_dir(c.dir.join("corten.state/problems")).into_iter().flatten().flatten();
    files.filter_map(|file| fs::read_to_string(file.path()).ok()).collect::<Vec<_>>().join("\n")
}

#[track_caller]
fn assert_reported(c: &Cluster, words: &[&str]) {
    let all = problems(c);
    assert!(all.lines().any(|line| words.iter().all(|word| line.contains(word))), "no {words:?} in {all}");
}

#[track_caller]
fn until_cleared(c: &Cluster, word: &str) {
    eventually(&format!("no problem with {word}"), || {
        Some(problems(c)).filter(|all| all.contains(word)).map_or(Ok(()), Err)
    });
}

/// Its container creates the file `stopped` in the test's home when it gets SIGTERM.
#[track_caller]
fn start_pod(c: &Cluster, name: &str, image: &str, more: &str) {
    c.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  {more}\n  \
         volumes: [{{name: home, hostPath: {{path: {}}}}}]\n  containers:\n  - name: c\n    image: '{image}'\n    \
         volumeMounts: [{{name: home, mountPath: /home}}]\n    \
         command: [sh, -c, 'trap \"touch /home/stopped; exit\" TERM; sleep 100000 & wait']\n",
        c.home.display()
    ));
    c.until_field("default", &format!("pod/{name}"), "{.status.phase}", "Running");
}

/// Without the limit on grace periods that the other tests have.
#[track_caller]
fn down_gracefully(c: &Cluster) {
    run(Command::new(CORTEN).args(["down", "--data-dir"]).arg(&c.dir), "").ok();
    assert!(c.home.join("stopped").exists(), "no container got SIGTERM");
}

/// A small image with an ID of its own.
pub fn small_image(name: &str) -> oci::Image {
    oci::pause(name).unwrap().env("NAME", name)
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).unwrap()
}

pub fn write(path: PathBuf, content: impl AsRef<[u8]>) -> String {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, content).unwrap();
    path.display().to_string()
}

#[test]
fn registries_drop_ins_and_archives() {
    isolated(|| {
        let c = Cluster::prepare(&[]).unwrap();
        let plain = Registry::start(None);
        let secure = Registry::start_with_tls(Some(("reader", "s3cret\"'#")), &c.home);
        let (plain_at, secure_at) = (plain.address, secure.address);
        let busybox =
            oci::Image::new("unused").busybox(&find("busybox").unwrap()).unwrap().env("PATH", "/bin");
        secure.push("hub/library/app", "1", &busybox);
        secure.push("direct", "1", &small_image("direct"));
        plain.push("any", "1", &small_image("any"));
        plain.push("by-flag/app", "1", &small_image("flag"));
        let configs = format!(
            "configs:\n  \"{secure_at}\":\n    auth:\n      username: reader\n      password: s3cret\"'#\n    \
             tls: {{ca_file: ca.pem, cert_file: client.pem, key_file: client.key}}\n"
        );
        let mirrors = format!(
            "mirrors:\n  docker.io:\n    endpoint: [\"https://{secure_at}/v2/hub\"]\n  \"*\":\n    \
             endpoint: [\"http://{plain_at}\"]\n  mine.test:\n  prefix.test:\n    \
             endpoint: [\"http://{plain_at}\"]\n    rewrite: {{'^(.*)$': by-flag/$1}}\n"
        );
        let registries = write(c.home.join("registries.yaml"), "mirrors:\n  docker.io:\n    endpoints: []\n");
        let mirror = format!("--registry-mirror=flag.test=http://{plain_at}/v2/by-flag");
        let flags = ["--private-registry", &registries, &mirror];
        let containerd = c.dir.join("containerd");

        step("bad files are refused, with the place of the mistake");
        c.up_with(&flags).fails().has(&["registries.yaml", "mirrors: docker.io: unknown field `endpoints`"]);
        write(registries.clone().into(), format!("\u{feff}{mirrors}{configs}").replace('\n', "\r\n"));
        let section = "[plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.second]";
        let drop_in = containerd.join("config.d/second.toml");
        write(drop_in.clone(), format!("{section}\nruntime_type = io.containerd.runc.v2\n"));
        c.up_with(&flags).fails().has(&["second.toml, line 2"]);
        write(drop_in.clone(), format!("{section}\nruntime_type = \"io.containerd.runc.v2\"\n"));

        step("archives are recognised by their content, and a bad one is reported");
        write(c.dir.join("images/a.tar.gz"), gzip(&small_image("e2e.local/gzip:1").to_bytes()));
        write(c.dir.join("images/b.tar"), zstd(&small_image("e2e.local/zstd:1").to_bytes()));
        let xz = write(c.dir.join("images/c.tar.xz"), b"\xfd7zXZ\0\0\x04");
        let users_file = write(containerd.join("certs.d/mine.test/hosts.toml"), "# mine");
        c.up_with(&flags).ok();
        c.corten(&["image", "ls"], &[]).ok().has(&["e2e.local/gzip:1", "e2e.local/zstd:1"]);
        assert_reported(&c, &["image archive c.tar.xz", "compressed with xz"]);
        assert_reported(&c, &["registry mine.test", &users_file]);
        assert!(!problems(&c).contains("pod sandboxes"), "{}", problems(&c));

        step("a second runtime runs a pod whose image comes from a mirror with a path, TLS and a password");
        c.apply(r#"{"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "second"}, "handler": "second"}"#);
        start_pod(&c, "second", "app:1", "runtimeClassName: second");
        assert!(containerd.join("state/runtimes/second/k8s.io").exists());

        step("image import");
        let whole = gzip(&small_image("e2e.local/cut:1").to_bytes());
        let cut = write(c.home.join("cut.tar.gz"), &whole[..whole.len() / 2]);
        let one = write(
            c.home.join("one.zst"),
            zstd(&oci::pause("e2e.local/same:1").unwrap().env("A", "1").to_bytes()),
        );
        let two = write(
            c.home.join("two.gz"),
            gzip(&oci::pause("e2e.local/same:2").unwrap().env("A", "1").to_bytes()),
        );
        let output = c.corten(&["image", "import"], &[&one, &xz, &cut, &two]).fails();
        assert_eq!(output.out, "e2e.local/same:1\ne2e.local/same:2\n");
        output.has(&[&format!("importing {one}"), "compressed with xz", "gzip data is damaged"]);

        step("image pull");
        let direct = format!("{secure_at}/direct:1");
        let output = c.corten(&["image", "pull"], &["other.test/any:1", "flag.test/app:1", &direct]).ok();
        assert_eq!(output.out, format!("other.test/any:1\nflag.test/app:1\n{direct}\n"));
        output.has(&["pulling other.test/any:1"]);
        c.corten(&["image", "pull"], &["prefix.test/app:1"]).ok();
        c.corten(&["image", "pull"], &[&format!("{plain_at}/none:1")]).fails().has(&["not found"]);

        step("the images folder is watched");
        let until_listed = |name: &str| {
            eventually(name, || {
                Some(c.corten(&["image", "ls"], &[]).ok().out)
                    .filter(|all| !all.contains(name))
                    .map_or(Ok(()), Err)
            });
        };
        let late = small_image("e2e.local/late:1").to_bytes();
        let archive = write(c.dir.join("images/more/late.tar"), &late[..late.len() / 2]);
        plain.push("listed", "1", &small_image("listed"));
        let list = write(c.dir.join("images/pull.txt"), "\u{feff}a b\r\nother.test/listed:1");
        until_listed("other.test/listed:1");
        eventually("both are reported", || {
            let all = problems(&c);
            (all.contains("image archive more/late.tar") && all.contains("line 1: ")).then_some(()).ok_or(all)
        });
        write(archive.into(), late);
        fs::remove_file(list).unwrap();
        until_listed("e2e.local/late:1");
        until_cleared(&c, "late.tar");
        until_cleared(&c, "pull.txt");

        step("image rm");
        c.corten(&["image", "rm"], &["app:1"]).fails().has(&["the pod default/second uses it"]);
        c.corten(&["image", "rm"], &["corten.local/pause:1"]).fails().has(&["pod sandboxes use it"]);
        c.corten(&["image", "rm"], &["none"]).fails().has(&["no such image"]);
        let output = c.corten(&["image", "rm"], &["e2e.local/same:1", "other.test/any:1"]).ok();
        assert_eq!(output.out, "e2e.local/same:1\nother.test/any:1\n");
        let listed = c.corten(&["image", "ls"], &["-o", "json"]).ok().json();
        let tags = listed.as_array().unwrap().iter().flat_map(|image| image["repoTags"].as_array().unwrap());
        let tags: Vec<&str> = tags.filter_map(tree::Value::as_str).collect();
        let has = |name| tags.contains(&name);
        assert!(has("e2e.local/same:2") && !has("e2e.local/same:1") && !has("other.test/any:1"), "{tags:?}");

        step("the password is in one file, which only root can read");
        let generated = containerd.join("containerd.toml");
        assert_eq!(generated.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(fs::read_to_string(&generated).unwrap().starts_with("# Corten overwrites this file"));
        for file in
            [c.dir.join("logs/corten.log"), containerd.join("containerd.log"), c.dir.join("cluster.json")]
        {
            assert!(!fs::read_to_string(&file).unwrap().contains("s3cret"), "{}", file.display());
        }

        step("entries that go are removed, and the user's files stay");
        stop(&c.dir);
        write(registries.clone().into(), configs);
        fs::remove_file(xz).unwrap();
        c.up_with(&flags).ok();
        let exists = |registry: &str| containerd.join("certs.d").join(registry).exists();
        assert!(!exists("docker.io") && !exists("_default") && exists("flag.test") && exists("mine.test"));
        assert!(fs::read_to_string(&generated).unwrap().contains("runtimes.second"));
        c.sh("default", "second", "true").ok();

        step("down is graceful, also when containerd refuses a drop-in");
        write(drop_in, "oom_score = 'high'\n");
        down_gracefully(&c);
    });
}

/// An overlay mount, until it is dropped.
struct Overlay(PathBuf);

impl Drop for Overlay {
    fn drop(&mut self) {
        run(Command::new(CORTEN).args(["down", "--data-dir"]).arg(&self.0), "");
        run(Command::new("umount").arg("--lazy").arg(&self.0), "");
    }
}

#[test]
fn a_cluster_on_an_overlay_with_its_own_pause_image() {
    isolated(|| {
        let registry = Registry::start(None);
        let pause = format!("{}/pause:1", registry.address);
        let c = Cluster::prepare(&["--pause-image", &pause]).unwrap();
        let [lower, upper, work] =
            ["lower", "upper", "work"].map(|name| c.home.join(name).display().to_string());
        [&lower, &upper, &work].into_iter().try_for_each(fs::create_dir).unwrap();
        let options = format!("lowerdir={lower},upperdir={upper},workdir={work}");
        run(Command::new("mount").args(["-t", "overlay", "-o", &options, "overlay"]).arg(&c.dir), "").ok();
        let _overlay = Overlay(c.dir.clone());

        step("a sandbox image that cannot be pulled is reported until it can");
        c.up().fails().has(&["no pod can start on this node"]);
        assert_reported(&c, &["snapshotter", "native"]);
        assert_reported(&c, &["pod sandboxes", &pause, "--pause-image"]);
        registry.push("pause", "1", &small_image("pause"));
        until_cleared(&c, "pod sandboxes");

        step("an imported image runs");
        let archive = c.home.join("busybox.tar");
        busybox_archive(IMAGE, &archive);
        c.corten(&["image", "import"], &[archive.to_str().unwrap()]).ok();
        let snapshots = |name: &str| {
            let folder = format!("containerd/root/io.containerd.snapshotter.v1.{name}/snapshots");
            fs::read_dir(c.dir.join(folder)).map_or(0, Iterator::count)
        };
        assert!(snapshots("native") > 0 && snapshots("overlayfs") == 0);
        start_pod(&c, "p", IMAGE, "");
        assert!(!c.corten(&["image", "ls"], &[]).ok().out.contains("corten.local/pause"));

        step("a snapshotter that is asked for and cannot work fails the start");
        stop(&c.dir);
        c.up_with(&["--snapshotter", "overlayfs"])
            .fails()
            .has(&["cannot be mounted", "--snapshotter native"]);
        c.up_with(&["--snapshotter", "zfs"]).fails().has(&["without its CRI plugin", "zfs"]);
    });
}

/// A containerd that the cluster does not own, until it is dropped.
struct ExternalContainerd {
    config: Config,
    runtime: tokio::runtime::Runtime,
    process: Option<BackgroundProcess>,
    _temporary: tempfile::TempDir,
}

impl ExternalContainerd {
    fn start(sandbox_image: &str, drop_in: &str) -> ExternalContainerd {
        let temporary = tempfile::tempdir_in("/tmp").unwrap();
        let mut config = Config::below(temporary.path());
        config.sandbox_image = sandbox_image.to_owned();
        config.cni_bin_dir = temporary.path().join("bin");
        config.drop_ins.push(DropIn::parse(Path::new("test"), drop_in.to_owned()).unwrap());
        let file = write(config.path(), config.toml());
        let process = Some(BackgroundProcess::start(Command::new("containerd").args(["--config", &file])));
        eventually("containerd listens", || std::os::unix::net::UnixStream::connect(&config.socket));
        ExternalContainerd {
            config,
            runtime: tokio::runtime::Runtime::new().unwrap(),
            process,
            _temporary: temporary,
        }
    }

    fn call<T>(&self, call: impl AsyncFnOnce(cri::Client) -> Result<T, cri::Error>) -> T {
        self.runtime
            .block_on(async { call(cri::Client::connect(&self.config.endpoint()).await?).await })
            .unwrap()
    }
}

impl Drop for ExternalContainerd {
    fn drop(&mut self) {
        drop(self.process.take());
        self.config.drop_ins.clear();
        let removed = self.runtime.block_on(cri::containerd::remove_all(&self.config));
        assert!(removed.is_ok() || std::thread::panicking(), "{removed:?}");
    }
}

#[test]
fn an_external_containerd() {
    isolated(|| {
        let registry = Registry::start(None);
        let pause = format!("{}/pause:1", registry.address);
        let external = ExternalContainerd::start(&pause, "");
        let c = Cluster::prepare(&[]).unwrap();
        let flag = |external: &ExternalContainerd| {
            format!("--container-runtime-endpoint={}", external.config.endpoint())
        };

        step("one without the CRI, as Docker installs it");
        let of_docker = ExternalContainerd::start(&pause, "disabled_plugins = ['io.containerd.grpc.v1.cri']");
        c.up_with(&[&flag(&of_docker)]).fails().has(&["disabled_plugins", "systemctl restart containerd"]);
        drop(of_docker);

        step("what keeps pods from running is reported until it is fixed");
        let (conf_dir, bin_dir) = (&external.config.cni_conf_dir, &external.config.cni_bin_dir);
        let network = r#"{"cniVersion": "0.4.0", "name": "other", "plugins": [{"type": "loopback"}]}"#;
        let [first, last] =
            ["05-other.conflist", "90-other.conflist"].map(|name| write(conf_dir.join(name), network));
        c.up_with(&[&flag(&external), "--registry-mirror=a.test=http://b.test"]).fails();
        assert_reported(&c, &["CNI configuration", "error", &first]);
        assert_reported(&c, &["CNI plugins", "ln -s"]);
        assert_reported(&c, &["pod sandboxes", &pause, "sandbox_image"]);
        assert_reported(&c, &["not used with --container-runtime-endpoint", "--registry-mirror"]);
        registry.push("pause", "1", &small_image("pause"));
        let plugins = ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"].map(Path::new);
        std::os::unix::fs::symlink(plugins.iter().find(|it| it.join("bridge").exists()).unwrap(), bin_dir)
            .unwrap();
        fs::remove_file(&first).unwrap();
        for word in [first.as_str(), "CNI plugins", "pod sandboxes"] {
            until_cleared(&c, word);
        }
        assert_reported(&c, &["CNI configuration", "warning", &last]);

        step("a pod runs from D/images, in the cluster's network");
        start_pod(&c, "p", IMAGE, "");
        let ask = "curl -sSfk --max-time 3 https://kubernetes.default/healthz";
        eventually("DNS and the API", || c.sh("default", "p", ask).is("ok"));

        step("down removes the cluster's pods and its CNI file, and nothing else");
        let namespaces =
            v1::NamespaceOption { network: v1::NamespaceMode::Node.into(), ..Default::default() };
        let context =
            v1::LinuxSandboxSecurityContext { namespace_options: Some(namespaces), ..Default::default() };
        let sandbox = v1::PodSandboxConfig {
            metadata: Some(v1::PodSandboxMetadata {
                name: "other".into(),
                uid: "u".into(),
                ..Default::default()
            }),
            linux: Some(v1::LinuxPodSandboxConfig {
                cgroup_parent: "/".into(),
                security_context: Some(context),
                ..Default::default()
            }),
            ..Default::default()
        };
        let other = external.call(async |client| client.run_pod_sandbox(sandbox, "").await);
        let sandboxes = || external.call(async |client| client.list_pod_sandboxes(None).await);
        let own = sandboxes().into_iter().find(|sandbox| sandbox.id != other).unwrap().id;
        down_gracefully(&c);
        assert_eq!(sandboxes().into_iter().map(|sandbox| sandbox.id).collect::<Vec<_>>(), [other.as_str()]);
        assert!(container_processes(&own).is_empty() && !container_processes(&other).is_empty());
        let names = |folder: &Path| -> Vec<String> {
            fs::read_dir(folder).unwrap().flatten().map(|file| file.path().display().to_string()).collect()
        };
        assert_eq!(names(conf_dir), [last]);
        assert!(!names(Path::new("/var/lib/cni/results")).iter().any(|name| name.contains(&own)));

        step("flags for the built-in containerd are refused");
        c.up_with(&[&flag(&external), "--snapshotter=native"])
            .fails()
            .has(&["--snapshotter", "cannot be used"]);
    });
}
