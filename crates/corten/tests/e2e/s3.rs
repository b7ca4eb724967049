//! Snapshots and backups in S3, against SeaweedFS on loopback.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};

use crate::cluster::{BackgroundProcess, Cluster, eventually, run, step};
use crate::ports::free_port;

const ACCESS_KEY: &str = "tester";
const SECRET_KEY: &str = "not/for+other-users";
const FOLDER: &str = "s3://backups/my site/";

struct Server {
    process: BackgroundProcess,
    /// SeaweedFS has no flag for their directory.
    sockets: [String; 4],
}

impl Drop for Server {
    fn drop(&mut self) {
        self.sockets.iter().for_each(|socket| drop(std::fs::remove_file(socket)));
    }
}

/// Starts SeaweedFS with HTTPS on `port`, and creates the bucket.
fn start_server(weed: &Path, dir: &Path, port: u16) -> Server {
    let identities = serde_json::json!({"identities": [{
        "name": "tester",
        "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
        "actions": ["Admin", "Read", "List", "Write"],
    }]});
    std::fs::write(dir.join("s3.json"), identities.to_string()).unwrap();
    let mut command = Command::new(weed);
    command.current_dir(dir).args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3"]);
    command.args([
        "-master.telemetry=false",
        "-master.volumeSizeLimitMB=64",
        "-volume.max=20",
        "-volume.minFreeSpace=0",
    ]);
    command.args([
        "-master.raftHashicorp",
        "-master.raftBootstrap",
        "-s3.port.iceberg=0",
        "-s3.config=s3.json",
    ]);
    command.args(["-s3.cert.file=s3.crt", "-s3.key.file=s3.key", &format!("-s3.port={port}")]);
    command.args(["filer", "s3"].map(|name| format!("-{name}.localSocket={}/{name}.sock", dir.display())));
    command.args(["master", "volume", "filer"].map(|name| format!("-{name}.port={}", free_port())));
    let sockets = ["master", "volume", "filer", "s3"].map(|name| {
        let port = free_port();
        command.arg(format!("-{name}.port.grpc={port}"));
        format!("/tmp/seaweedfs-{name}-grpc-{port}.sock")
    });
    let server = Server { process: BackgroundProcess::start(&mut command), sockets };
    let endpoint = format!("https://127.0.0.1:{port}").parse().unwrap();
    let bucket = Bucket::new(endpoint, UrlStyle::Path, "backups", "us-east-1").unwrap();
    let url = bucket.create_bucket(&Credentials::new(ACCESS_KEY, SECRET_KEY)).sign(Duration::from_secs(600));
    eventually("the bucket is created", || {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "--noproxy", "*", "-XPUT", url.as_str(), "--cacert"]).arg(dir.join("s3.crt"));
        run(&mut curl, "").done().map_err(|failed| format!("{failed}{:?}", server.process.ended()))
    });
    server
}

/// The URLs in the output of `corten snapshot ls`.
fn urls(listing: &str) -> Vec<String> {
    let lines = listing.lines().filter(|line| line.starts_with(FOLDER));
    lines.filter_map(|line| Some(line.split_once("  ")?.0.to_owned())).collect()
}

#[test]
fn snapshots_go_to_s3_and_come_back_on_a_new_machine() {
    if !prerequisites::has_builtin_store() {
        return;
    }
    let Some(weed) = prerequisites::variable("CORTEN_TEST_WEED").map(std::path::PathBuf::from) else {
        return;
    };
    let (temporary, port) = (tempfile::tempdir().unwrap(), free_port());
    let dir = temporary.path();
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(dir.join("s3.crt"), pair.cert.pem()).unwrap();
    std::fs::write(dir.join("s3.key"), pair.signing_key.serialize_pem()).unwrap();
    let flags = [
        "--etcd-s3".to_owned(),
        "--etcd-s3-bucket=backups".to_owned(),
        "--etcd-s3-folder=my site".to_owned(),
        format!("--etcd-s3-endpoint=127.0.0.1:{port}"),
        format!("--etcd-s3-endpoint-ca={}/s3.crt", dir.display()),
        format!("--etcd-s3-access-key={ACCESS_KEY}"),
        format!("--etcd-s3-secret-key={SECRET_KEY}"),
    ];
    let flags = flags.each_ref().map(String::as_str);
    let schedule = ["--snapshot-schedule=@every 2s", "--snapshot-retention=2"];
    let Some(cluster) = Cluster::prepare(&[&flags[..], &schedule].concat()) else { return };
    let has_problem = || cluster.corten(&["status"], &[]).out.contains("snapshots in S3");
    let listed = || urls(&cluster.corten(&["snapshot", "ls"], &[]).ok().out);

    step("a server that is down is a problem until it is back");
    cluster.up().ok();
    eventually("the problem appears", || has_problem().then_some(()).ok_or("none"));
    let _server = start_server(&weed, dir, port);
    eventually("the problem goes", || (!has_problem()).then_some(()).ok_or("still there"));

    step("scheduled snapshots are uploaded, and old ones deleted");
    let first = eventually("a snapshot is listed", || listed().pop().ok_or("none"));
    eventually("two newer ones replace it", || {
        let all = listed();
        if all.len() == 2 && !all.contains(&first) { Ok(()) } else { Err(format!("{all:?}")) }
    });

    step("other users cannot read the secret key");
    let read = |path: &Path| String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned();
    for text in [
        cluster.corten(&["config", "show"], &[]).ok().has(&["(hidden)"]).out,
        cluster.corten(&["config", "show"], &[&["--output=json"], &flags[..]].concat()).ok().out,
        cluster.corten(&["logs"], &[]).ok().out,
        read(&cluster.dir.join("cluster.json")),
        read(format!("/proc/{}/cmdline", cluster.pid()).as_ref()),
    ] {
        assert!(!text.contains(SECRET_KEY), "{text}");
    }
    assert_eq!(cluster.dir.join("s3-secrets.json").metadata().unwrap().permissions().mode() & 0o777, 0o600);

    step("a manual snapshot is uploaded in parts, with the saved settings");
    let large = |n| {
        format!(
            "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: c{n}}}\ndata: {{a: {}}}\n",
            "x".repeat(1_000_000)
        )
    };
    cluster.kubectl_with(&["create", "-f", "-"], &(0..9).map(large).collect::<Vec<_>>().concat()).ok();
    cluster.corten(&["down"], &[]).ok();
    let saved = cluster.corten(&["snapshot", "save"], &[]).ok().out;
    let url = saved.lines().find_map(|line| line.strip_prefix("uploaded ")).unwrap();
    assert_eq!(listed().last().unwrap(), url);
    let wrong = cluster.corten(&["snapshot", "ls"], &["--etcd-s3-secret-key=wrong"]);
    wrong.fails().has(&["SignatureDoesNotMatch", "check --etcd-s3-secret-key"]);

    step("a new machine lists and restores it");
    let new = Cluster::prepare(&[]).unwrap();
    let snapshot = |command, more: &[&str]| new.corten(&["snapshot", command], &[&flags[..], more].concat());
    assert_eq!(urls(&snapshot("ls", &[]).ok().out), listed());
    snapshot("restore", &["snapshot-none.db"]).fails().has(&["NoSuchKey"]);
    assert!(!new.dir.join("snapshots").exists());
    snapshot("restore", &[url]).fails().has(&["ca.crt is missing", "--new-keys"]);
    snapshot("restore", &[url, "--keys", cluster.dir.join("pki").to_str().unwrap()]).ok().has(&["restored"]);
    new.up().ok();
    new.kubectl(&["get", "configmap", "c8"]).ok();

    new.kubectl(&["delete", "configmap", "--all"]).ok();
    crate::backup::back_up_and_restore(&new, &mut Cluster::prepare(&[]).unwrap(), &flags);
}
