//! A cluster with the test's plugins, and the objects that the test creates in it.

use std::path::PathBuf;

use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::runtime::Runtime;
use tree::{Value, json};

use super::plugins::TestPlugin;
use crate::cluster::{Cluster, IMAGE, eventually};

pub const GPU: &str = "e2e.example/gpu";
pub const DRIVER: &str = "dra.e2e.example";
/// An extended resource that the DRA driver's devices provide.
pub const DRA_RESOURCE: &str = "e2e.example/dra";

pub struct TestNode {
    pub cluster: Cluster,
    pub name: String,
    /// Runs the plugins.
    pub runtime: Runtime,
}

/// A pod whose one container has these `resources`.
pub fn pod(name: &str, resources: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": 1, "automountServiceAccountToken": false, "hostNetwork": true,
        "containers": [{"name": "app", "image": IMAGE, "resources": resources,
            "command": ["sh", "-c", "trap exit TERM; sleep 3600 & wait"]}]}})
}

pub fn pod_with_limit(name: &str, resource: &str, count: u32) -> Value {
    pod(name, json!({"limits": {resource: count}}))
}

/// A pod that uses the request `first` of a claim.
pub fn pod_with_claim(name: &str, claim: &str) -> Value {
    let mut pod = pod(name, json!({"claims": [{"name": "own", "request": "first"}]}));
    pod["spec"]["resourceClaims"] = json!([{"name": "own", "resourceClaimName": claim}]);
    pod
}

pub fn claim(name: &str) -> Value {
    let request = |name: &str| json!({"name": name, "exactly": {"deviceClassName": "e2e"}});
    json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim", "metadata": {"name": name},
        "spec": {"devices": {"requests": [request("first"), request("second")]}}})
}

pub fn device_class() -> Value {
    json!({"apiVersion": "resource.k8s.io/v1", "kind": "DeviceClass", "metadata": {"name": "e2e"},
        "spec": {"extendedResourceName": DRA_RESOURCE}})
}

impl TestNode {
    pub fn start() -> Option<TestNode> {
        let cluster = Cluster::start()?;
        let name = cluster.words("default", "nodes", "{.items[*].metadata.name}").remove(0);
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        Some(TestNode { cluster, name, runtime })
    }

    /// A path below the kubelet's root directory.
    pub fn path(&self, path: &str) -> PathBuf {
        self.cluster.dir.join("kubelet").join(path)
    }

    pub fn start_plugin(
        &self,
        socket: &str,
        kind: &str,
        name: &str,
        version: &str,
        devices: &str,
    ) -> TestPlugin {
        let _runtime = self.runtime.enter();
        TestPlugin::start(self.path(socket), kind, name, version, devices)
    }

    #[track_caller]
    pub fn register(&self, plugin: &TestPlugin) {
        eventually("the device plugin registers", || self.runtime.block_on(plugin.register()));
    }

    pub fn slice(&self, driver: &str, devices: usize) -> Value {
        let devices =
            Value::Array((0..devices).map(|number| json!({"name": format!("d{number}")})).collect());
        json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceSlice", "metadata": {"name": driver}, "spec": {
            "driver": driver, "nodeName": self.name.as_str(), "devices": devices,
            "pool": {"name": "pool", "generation": 1, "resourceSliceCount": 1}}})
    }

    #[track_caller]
    pub fn create(&self, objects: impl IntoIterator<Item = Value>) {
        let list =
            json!({"apiVersion": "v1", "kind": "List", "items": Value::Array(objects.into_iter().collect())});
        let list = serde_json::to_string(&list).unwrap();
        self.cluster.kubectl_with(&["create", "--validate=false", "-f", "-"], &list).ok();
    }

    /// Deletes without waiting. `words` are names of pods, and flags.
    #[track_caller]
    pub fn delete(&self, words: &str) {
        self.cluster
            .kubectl(&Vec::from_iter(["delete", "pod", "--wait=false"].into_iter().chain(words.split(' '))))
            .ok();
    }

    #[track_caller]
    pub fn until_pod(&self, name: &str, path: &str, expect: &str) {
        self.cluster.until_field("default", &format!("pod/{name}"), path, expect);
    }

    #[track_caller]
    pub fn until_ready(&self, name: &str) {
        self.until_pod(name, "{.status.containerStatuses[0].ready}", "true");
    }

    #[track_caller]
    pub fn until_gone(&self, object: &str) {
        eventually(&format!("{object} is gone"), || {
            self.cluster.kubectl(&["get", object, "--ignore-not-found"]).is("")
        });
    }

    /// Waits for a warning about a pod that contains `text` in its `reason: message`, and returns that.
    #[track_caller]
    pub fn until_warning(&self, pod: &str, text: &str) -> String {
        let selector = format!("--field-selector=involvedObject.name={pod},type=Warning");
        let format = "-o=jsonpath={range .items[*]}{.reason}: {.message}{\"\\n\"}{end}";
        eventually(&format!("{pod} has a warning with {text:?}"), || {
            let events = self.cluster.kubectl(&["get", "events", &selector, format]);
            events.out.lines().find(|line| line.contains(text)).map(str::to_owned).ok_or(events)
        })
    }

    /// Waits for the node's capacity and allocatable.
    #[track_caller]
    pub fn until_counts(&self, resource: &str, expect: &str) {
        let resource = resource.replace('.', "\\.");
        let path = format!("{{.status.capacity.{resource}}} {{.status.allocatable.{resource}}}");
        self.cluster.until_field("default", &format!("node/{}", self.name), &path, expect);
    }

    /// The devices that the device plugin told a pod's container about.
    #[track_caller]
    pub fn gpus(&self, pod: &str) -> String {
        eventually("the pod has a shell", || self.cluster.sh("default", pod, "echo $GPUS").done())
            .out
            .trim()
            .to_owned()
    }

    pub fn kill_kubelet(&self) {
        kill(Pid::from_raw(self.cluster.pid()), Signal::SIGKILL).unwrap();
        eventually("the process is gone", || {
            let file = std::fs::File::open(self.cluster.dir.join("corten.pid")).unwrap();
            Flock::lock(file, FlockArg::LockExclusiveNonblock).map(drop).map_err(|(_, error)| error)
        });
    }
}
