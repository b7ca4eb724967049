//! The clusters in which features are timed, and their clients.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::inputs::{self, name, pick};
use super::run::{Run, Size, expect};
use crate::bench::nodes::cluster::{Cluster, retry, sleeping_pod};
use crate::run::{command, output};

/// It has half of a populated cluster's applications.
pub const LARGE_NAMESPACE: &str = "shop";
/// It has only the Deployment `web`, which the large namespace has too.
pub const SMALL_NAMESPACE: &str = "blog";
pub const WEB_REPLICAS: usize = 10;

/// A path in this run's temporary directory, which is also its commands' working directory.
pub fn path(name: &str) -> PathBuf {
    std::env::temp_dir().join(name)
}

/// Runs `corten` against one cluster.
pub struct Client {
    program: PathBuf,
    kubeconfig: PathBuf,
    data_dir: PathBuf,
}

impl Client {
    pub fn new(program: &Path, kubeconfig: PathBuf) -> Client {
        let data_dir = kubeconfig.parent().map(Path::to_owned).unwrap_or_default();
        Client { program: program.to_owned(), kubeconfig, data_dir }
    }

    /// Creates a cluster with simulated nodes.
    pub fn simulated(run: &Run, nodes: usize) -> Result<Client> {
        let client = Client::new(&run.program, path("kubeconfig"));
        client.corten(&format!("cluster create growth --simulated --nodes {nodes}"))?;
        Ok(client)
    }

    /// Starts a cluster of one real node, which has busybox.
    pub fn real(run: &Run) -> Result<(Client, Cluster)> {
        let cluster = Cluster::start(&run.program, &[])?;
        let client = Client::new(&run.program, cluster.bed.path("admin.conf"));
        client.corten(&format!("image import {}", cluster.write_image()?))?;
        client.kubectl("wait --for=create serviceaccount/default")?;
        Ok((client, cluster))
    }

    /// `words` are separated by spaces.
    pub fn command(&self, words: &str) -> Command {
        let mut corten = command(&self.program.to_string_lossy(), &[]);
        corten.args(words.split_whitespace()).current_dir(path("")).stdin(Stdio::null());
        corten.env("KUBECONFIG", &self.kubeconfig).env("CORTEN_DATA_DIR", &self.data_dir);
        corten.env("HOME", path("")).env("CORTEN_CLUSTER_HOME", path("clusters"));
        corten
    }

    pub fn corten(&self, words: &str) -> Result<String> {
        output(&mut self.command(words))
    }

    pub fn kubectl(&self, words: &str) -> Result<String> {
        self.corten(&format!("kubectl {words}"))
    }

    /// Runs a shell script in a pod.
    pub fn exec(&self, pod: &str, script: &str) -> Result<String> {
        output(self.command(&format!("kubectl exec {pod} -- sh -c")).arg(script))
    }

    pub fn create(&self, objects: &[Value]) -> Result<()> {
        let (namespaces, others) =
            objects.split_at(objects.iter().take_while(|it| it["kind"] == "Namespace").count());
        self.send("create", namespaces).and_then(|()| self.send("create", others))
    }

    /// Many objects are shared among several kubectls, so that their writes share the syncs of the disk.
    pub fn send(&self, verb: &str, objects: &[Value]) -> Result<()> {
        let send = |number: usize, objects| {
            inputs::write_objects(&path(&format!("objects-{number}.yaml")), objects)?;
            self.kubectl(&format!("{verb} --validate=false -f objects-{number}.yaml")).map(drop)
        };
        std::thread::scope(|scope| {
            let chunks = objects.chunks(objects.len().div_ceil(16).max(100)).enumerate();
            let threads =
                Vec::from_iter(chunks.map(|(number, chunk)| scope.spawn(move || send(number, chunk))));
            threads.into_iter().try_for_each(|thread| thread.join().ok().context("a thread has panicked")?)
        })
    }

    /// Starts a busybox pod with the label `app=NAME`, which runs a script.
    pub fn start_pod(&self, name: &str, script: &str) -> Result<()> {
        let mut pod = sleeping_pod(name);
        pod["metadata"]["labels"] = json!({"app": name});
        pod["spec"]["containers"][0]["command"] = json!(["sh", "-c", script]);
        self.create(&[pod])?;
        self.kubectl(&format!("wait --for=condition=Ready --timeout=2m pod/{name}")).map(drop)
    }

    /// A simulated cluster of 50 nodes and 100 applications for each unit of scale, whose pods all run. Returns
    /// the number of pods too. Later calls return the same cluster.
    pub fn populated(run: &Run) -> Result<(Client, usize)> {
        let pods = 100 * run.scale * WEB_REPLICAS;
        if path("kubeconfig").exists() {
            return Ok((Client::new(&run.program, path("kubeconfig")), pods));
        }
        let (client, teams) = (Client::simulated(run, 50 * run.scale)?, 10 * run.scale);
        let team = |number: usize| format!("team-{number}");
        let namespaces = [LARGE_NAMESPACE, SMALL_NAMESPACE];
        let mut objects = Vec::from(namespaces.map(inputs::namespace));
        objects.extend((0..teams).map(|number| inputs::namespace(&team(number))));
        for namespace in namespaces {
            objects.push(inputs::deployment((namespace, "web"), WEB_REPLICAS));
            objects.push(inputs::service((namespace, "web"), "web"));
        }
        // The two `web`s take the place of the first two applications.
        for number in 2..100 * run.scale {
            let namespace =
                if number % 2 == 0 { LARGE_NAMESPACE.to_owned() } else { team(pick(number, teams)) };
            let (place, spread) = ((&*namespace, &*name(number)), pick(number / 2, WEB_REPLICAS));
            let replicas = if number % 2 == 0 { WEB_REPLICAS + spread } else { WEB_REPLICAS - spread };
            objects.extend([
                inputs::config_map(place),
                inputs::deployment(place, replicas),
                inputs::service(place, place.1),
            ]);
        }
        client.create(&objects)?;
        client.kubectl("wait -A --all deployments --for=condition=Available --timeout=5m")?;
        retry(|| expect(&client.kubectl("get pods -A")?, " Running ", pods))?;
        Ok((client, pods))
    }

    /// The name of a pod of the large namespace's `web`.
    pub fn web_pod(&self) -> Result<String> {
        let name = self.kubectl(&format!("get pods -n {LARGE_NAMESPACE} -l app=web -o name"))?;
        Ok(name.lines().next().context("web has no pod")?.trim_start_matches("pod/").to_owned())
    }
}

/// The two ways in which a feature can depend on the pods of a cluster.
pub fn pod_sizes(pods: usize) -> (Size, Size) {
    (Size::among(pods, "pods"), Size::of(pods, "pods"))
}

/// Sends a request `count` times over one connection, and returns all responses.
pub fn curl(flags: &[&str], url: &str, count: usize) -> Result<String> {
    let mut curl = command("curl", &["--silent", "--show-error", "--fail-with-body"]);
    output(curl.args(flags).args(std::iter::repeat_n(url, count)).current_dir(path("")))
}
