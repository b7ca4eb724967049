//! Tests growing a cluster beyond one machine, as docs/datastore.md describes: the store of `corten up`
//! becomes the first of three etcd members, and the other two continue without it. Also tests the backup of a
//! member's directory.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd::client::{self, Client};
use etcd::disk::RealDisk;
use etcd::proto::etcdserverpb::{MemberListRequest, PutRequest, RangeRequest, StatusRequest};
use etcd::{Put, Store};

/// Only ends a hanging test; it is not a performance bound.
const TIMEOUT: Duration = Duration::from_secs(60);
const NAMES: [&str; 3] = ["a", "b", "c"];

struct Member {
    url: String,
    process: Child,
    client: Client,
}

impl Member {
    /// Retries our etcdctl until it succeeds, and returns its output: members must have been connected for a
    /// while, and learners must have caught up.
    async fn etcdctl(&self, words: &[&str]) -> String {
        let begin = Instant::now();
        loop {
            let mut command = Command::new(env!("CARGO_BIN_EXE_corten"));
            let output = command.args(["etcdctl", "--endpoints", &self.url]).args(words).output().unwrap();
            if output.status.success() {
                return String::from_utf8(output.stdout).unwrap();
            }
            assert!(begin.elapsed() < TIMEOUT, "{output:?}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Leaves the files of a single-member store whose process was stopped.
async fn lone_store(directory: &Path) {
    std::fs::create_dir(directory).unwrap();
    let (store, writer) = Store::open(etcd::Config::default(), Arc::new(RealDisk::new(directory))).unwrap();
    let begin = Instant::now();
    let writer = std::thread::spawn(move || writer.run(move || begin.elapsed()));
    for value in ["1", "2"] {
        store.put(Put::new("/registry/a", value)).await.unwrap();
    }
    store.stop();
    writer.join().unwrap();
}

/// Starts a member of the cluster of the first `count` members and waits until it has a leader.
async fn start(directory: &Path, ports: &[u16; 6], count: usize) -> Member {
    let url = |at: usize| format!("http://127.0.0.1:{}", ports[at]);
    let (clients, peers) = (url(2 * count - 2), url(2 * count - 1));
    let cluster: Vec<_> = (0..count).map(|at| format!("{}={}", NAMES[at], url(2 * at + 1))).collect();
    let mut command = Command::new(env!("CARGO_BIN_EXE_corten"));
    command.args(["etcd", "--name", NAMES[count - 1], "--data-dir"]).arg(directory);
    command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
    command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
    command.args(["--initial-cluster", &cluster.join(",")]);
    command.args(["--initial-cluster-state", if count == 1 { "new" } else { "existing" }]);
    let process = command.stdin(Stdio::null()).spawn().unwrap();
    let member = Member { process, client: Client::at(&clients).unwrap(), url: clients };
    let begin = Instant::now();
    loop {
        let mut maintenance = member.client.maintenance();
        match client::within(Duration::from_secs(5), maintenance.status(StatusRequest {})).await {
            Ok(status) if status.leader != 0 => break,
            other => assert!(begin.elapsed() < TIMEOUT, "{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // A learner serves no member list.
    if count == 1 {
        let list =
            client::within(TIMEOUT, member.client.cluster().member_list(MemberListRequest::default())).await;
        assert_eq!(
            list.unwrap().members[0].client_ur_ls,
            [member.url.as_str()],
            "it serves before it has published"
        );
    }
    member
}

#[tokio::test]
async fn one_store_becomes_three_members() {
    let temporary = tempfile::tempdir().unwrap();
    let path = |name: &str| temporary.path().join(name);
    lone_store(&path("a")).await;
    let listeners = [(); 6].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let ports = listeners.map(|listener| listener.local_addr().unwrap().port());

    let first = start(&path("a"), &ports, 1).await;
    let (mut others, mut last) = (Vec::new(), String::new());
    for count in [2, 3] {
        let peer = format!("http://127.0.0.1:{}", ports[2 * count - 1]);
        let name = NAMES[count - 1];
        let added = first.etcdctl(&["member", "add", name, "--learner", "--peer-urls", &peer]).await;
        last = added.split_whitespace().nth(1).unwrap().to_owned();
        others.push(start(&path(name), &ports, count).await);
        assert!(first.etcdctl(&["member", "promote", &last]).await.contains("promoted in cluster"));
    }
    let moved = first.etcdctl(&["move-leader", &last]).await;
    assert!(moved.starts_with("Leadership transferred from") && moved.trim().ends_with(&last), "{moved}");
    drop(first);
    let client = &others[1].client;
    let put = PutRequest { key: "/registry/b".into(), value: "3".into(), ..PutRequest::default() };
    let begin = Instant::now();
    while let Err(error) = client::within(TIMEOUT, client.kv().put(put.clone())).await {
        assert!(begin.elapsed() < TIMEOUT, "{error}");
    }
    let all = RangeRequest { key: "/".into(), range_end: "0".into(), ..RangeRequest::default() };
    let all = client::within(TIMEOUT, others[0].client.kv().range(all)).await.unwrap();
    let found: Vec<_> = all.kvs.iter().map(|kv| (&*kv.key, &*kv.value, kv.create_revision)).collect();
    assert_eq!(found[0], (&b"/registry/a"[..], &b"2"[..], 2));
    assert_eq!((found.len(), found[1].0, found[1].1), (2, &b"/registry/b"[..], &b"3"[..]));
}

#[tokio::test]
async fn the_v2_client_backs_up_a_member_and_explains_what_is_missing() {
    let temporary = tempfile::tempdir().unwrap();
    let path = |name: &str| temporary.path().join(name);
    let ports = || {
        [(); 6].map(|()| TcpListener::bind("127.0.0.1:0").unwrap()).map(|it| it.local_addr().unwrap().port())
    };
    let etcdctl = |api: &str, words: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_corten"));
        command.current_dir(temporary.path()).env("ETCDCTL_API", api).arg("etcdctl").args(words);
        let output = command.output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let backup = |to: &str| {
        assert_eq!(etcdctl("2", &["backup", "--data-dir=a", "--backup-dir", to]), (true, String::new()));
    };
    let member = start(&path("a"), &ports(), 1).await;
    for words in [&["set", "a", "1"][..], &["mk", "a", "1"], &["mkdir", "a"]] {
        for (api, advice) in [("3", "set ETCDCTL_API=2"), ("2", "start it with --enable-v2")] {
            let (is_ok, text) = etcdctl(api, &[&["--endpoints", &member.url], words].concat());
            assert!(!is_ok && text.contains(advice), "{words:?}: {text}");
        }
    }
    assert_eq!(etcdctl("3", &["--version"]), etcdctl("3", &["version"]));

    member.etcdctl(&["put", "key", "running"]).await;
    backup("running");
    member.etcdctl(&["put", "key", "killed"]).await;
    drop(member);
    backup("killed");
    for name in ["running", "killed"] {
        let restored = start(&path(name), &ports(), 1).await;
        assert_eq!(restored.etcdctl(&["get", "key", "--print-value-only"]).await.trim(), name);
    }
}
