//! Tests of what happens to a directory when the informer caches are stale, or the outcome of a write is
//! unknown.

use bytes::Bytes;
use client::{Body, Transport, TransportError, full_body};
use futures::future::BoxFuture;
use kinds::volume_binding::STORAGE_PROVISIONER;
use tree::json;

use super::*;

/// A server that has this volume or none, and fails every write with this code.
struct Server(Option<PersistentVolume>, u16);

impl Transport for Server {
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        let (code, body) = match (request.method().as_str(), &self.0) {
            ("GET", Some(volume)) => (200, serde_json::to_string(volume).expect("JSON")),
            ("GET", None) => (404, r#"{"kind":"Status","code":404,"reason":"NotFound"}"#.to_owned()),
            _ => (self.1, format!(r#"{{"kind":"Status","code":{}}}"#, self.1)),
        };
        let response = http::Response::builder().status(code).body(full_body(body)).expect("a response");
        Box::pin(async move { Ok(response) })
    }
}

struct FixedClock;

impl Clock for FixedClock {
    fn now(&self) -> jiff::Timestamp {
        jiff::Timestamp::UNIX_EPOCH
    }
}

fn config(root: &Path) -> Config {
    Config {
        node_name: "me".into(),
        hostname: "me".into(),
        data_dir: root.join("d"),
        directory: root.to_owned(),
    }
}

fn class() -> StorageClass {
    let class = json!({"metadata": {"name": "local"}, "provisioner": PROVISIONER, "reclaimPolicy": "Delete"});
    tree::from_value(class).expect("a class")
}

fn claim() -> PersistentVolumeClaim {
    let meta =
        json!({"name": "c", "namespace": "n", "uid": "7", "annotations": {STORAGE_PROVISIONER: PROVISIONER}});
    tree::from_value(json!({"metadata": meta, "spec": {"storageClassName": "local"}})).expect("a claim")
}

fn worker(directory: &Path, server: Server) -> Worker {
    let worker = Worker {
        config: config(directory),
        client: Client::new(Arc::new(server), "test"),
        recorder: Recorder::idle(Arc::new(FixedClock)),
        claims: Store::new(),
        volumes: Store::new(),
        classes: Store::new(),
        pods: Store::new(),
    };
    worker.classes.put(Arc::new(class()));
    worker.pods.add_index(BY_CLAIM, claims_of);
    worker
}

#[tokio::test]
async fn a_volume_that_was_saved_a_moment_ago_is_not_removed() {
    let root = tempfile::tempdir().expect("tempdir");
    let mut seen = plan::volume(&claim(), &class(), &config(root.path())).expect("a volume");
    seen.status.get_or_insert_default().phase = Some("Released".into());
    Locations::new(&root.path().join("d")).create("pvc-7", root.path()).expect("make");
    for (policy, stays) in [("Retain", true), ("Delete", false)] {
        let mut now = seen.clone();
        now.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some(policy.into());
        let _ = worker(root.path(), Server(Some(now), 403)).volume(&seen).await;
        assert_eq!(root.path().join("pvc-7").exists(), stays, "{policy}");
    }
}

#[tokio::test]
async fn a_directory_stays_if_its_volume_may_have_been_made() {
    for (made, code, stays) in [(false, 403, false), (false, 504, true), (true, 403, true)] {
        let root = tempfile::tempdir().expect("tempdir");
        let volume = plan::volume(&claim(), &class(), &config(root.path())).expect("a volume");
        let worker = worker(root.path(), Server(made.then_some(volume), code));
        assert!(worker.claim(&claim()).await.is_err());
        assert_eq!(root.path().join("pvc-7").exists(), stays, "{made} {code}");
    }
}

/// `None`, and a skip, outside the VM tests.
pub fn directory_with_quotas() -> Option<tempfile::TempDir> {
    let Some(disk) = std::env::var_os("CORTEN_TEST_QUOTA_DIR") else {
        prerequisites::skip_unsupported("a file system with project quotas");
        return None;
    };
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    Some(tempfile::Builder::new().permissions(open).tempdir_in(disk).expect("tempdir"))
}

#[tokio::test]
async fn under_a_quota_the_limit_is_set_before_the_objects_show_the_size() {
    let Some(root) = directory_with_quotas() else { return };
    let (worker, path) = (worker(root.path(), Server(None, 504)), root.path().join("pvc-7"));
    let limit = || Project::of(&path).expect("a project").quota().expect("quota").limit_bytes;
    let sized = |size: &str| {
        let mut claim = claim();
        let requests = tree::from_value(json!({"requests": {"storage": size}})).expect("resources");
        claim.spec.get_or_insert_default().resources = Some(requests);
        claim
    };
    assert!(worker.claim(&sized("8Mi")).await.is_err());
    assert_eq!(limit(), 8 << 20);

    worker.volumes.put(Arc::new(plan::volume(&sized("8Mi"), &class(), &worker.config).expect("a volume")));
    let mut larger = sized("1Gi");
    larger.spec.get_or_insert_default().volume_name = Some("pvc-7".into());
    larger.status.get_or_insert_default().phase = Some("Bound".into());
    assert!(worker.claim(&larger).await.is_err());
    assert_eq!(limit(), 1 << 30);
    let usage = usage::measure(&root.path().join("d/kubelet"), "pvc-7", &path).await.expect("measure");
    assert!(usage.expect("it exists").is_enforced);
}

#[tokio::test(start_paused = true)]
async fn a_claim_whose_sync_panics_is_retried() {
    let (queue, tasks) = (client::WorkQueue::new(), tasks::Tasks::default());
    queue.add(super::Item::Claim(client::Key::new("default", "data")));
    let item = queue.get().await.unwrap();
    super::reconcile(&queue, &item, &tasks, async { panic!("a bug") }).await;
    assert_eq!((queue.retries(&item), tasks.registry().statuses()[0].failures), (1, 1));

    assert_eq!(queue.get().await.as_ref(), Some(&item));
    super::reconcile(&queue, &item, &tasks, async { Ok(()) }).await;
    assert_eq!(queue.retries(&item), 0);
}

/// A server with so many claims, and one pod that uses the first. Its watches stay silent.
struct Lists(usize);

impl Transport for Lists {
    fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        let query = request.uri().query().unwrap_or_default();
        let (code, is_silent) =
            if query.contains("sendInitialEvents") { (422, false) } else { (200, query.contains("watch=")) };
        let object = |number: usize| {
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c0"}}]);
            let metadata = json!({"name": format!("c{number}"), "namespace": "n"});
            json!({"metadata": metadata, "spec": {"containers": [], "volumes": volumes}})
        };
        let count = if request.uri().path().ends_with("/pods") { 1 } else { self.0 };
        let list =
            json!({"metadata": {"resourceVersion": "1"}, "items": Vec::from_iter((0..count).map(object))});
        let response =
            http::Response::builder().status(code).body(full_body(list.to_string())).expect("a response");
        Box::pin(async move { if is_silent { std::future::pending().await } else { Ok(response) } })
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_pod_does_not_read_the_claims_of_other_pods() {
    let mut reads = Vec::new();
    for claims in [10, 100] {
        let (client, tasks) = (Client::new(Arc::new(Lists(claims)), "test"), Tasks::default());
        let entropy = Arc::new(linux::time::SystemEntropy::new());
        let provisioner = LocalPath::new(config(Path::new("/")), client, Arc::new(FixedClock), entropy);
        provisioner.claims.start(&tasks);
        provisioner.claims.wait_for_sync(tasks.shutdown()).await;
        while !provisioner.queue.is_empty() {
            provisioner.queue.done(&provisioner.queue.get().await.expect("an item"));
        }
        let before = client::objects_read();
        provisioner.pods.start(&tasks);
        provisioner.pods.wait_for_sync(tasks.shutdown()).await;
        reads.push(client::objects_read() - before);
        assert_eq!(provisioner.queue.get().await, Some(Item::Claim(Key::new("n", "c0"))));
    }
    assert_eq!(reads[0], reads[1]);
}
