//! Creates the pods of a file, and measures the time until a watch shows them as Running.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tree::{Value, json};

use crate::connection::{Connection, Target};
use crate::usage::{micros, quantile};

const PODS: &str = "/api/v1/namespaces/default/pods";
/// The longest time in which no pod changes.
const TIMEOUT: Duration = Duration::from_secs(120);

/// `file` has a JSON array of pods. They are started `batch` at a time, and are left running.
pub async fn run(target: &Target, file: &Path, batch: usize) -> Result<Value> {
    let text = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    let pods: Vec<Value> = serde_json::from_slice(&text)?;
    let mut connection = target.connect().await?;
    // Without a revision, upstream's API server would send all pods first, which needs a recent etcd.
    let list = connection.json(Method::GET, &format!("{PODS}?limit=1"), Bytes::new()).await?;
    let revision = list["metadata"]["resourceVersion"].as_str().context("the list has no resourceVersion")?;
    let path = format!("{PODS}?watch=true&resourceVersion={revision}");
    let body = connection.open(Method::GET, &path, Bytes::new()).await?.into_body();
    let (mut watch, mut times) = (Watch { body, buffer: Vec::new() }, Vec::new());
    for (index, batch) in (0..).zip(pods.chunks(batch.max(1))) {
        // The pauses vary over a second, so that the starts do not keep in step with a kubelet's polling.
        tokio::time::sleep(Duration::from_millis(100 + index * 618 % 1000)).await;
        let begin = Instant::now();
        let created = futures::future::try_join_all(batch.iter().map(|pod| create(connection.clone(), pod)));
        tokio::try_join!(created, watch.until_running(batch.iter().map(name).collect()))?;
        times.push(micros(begin.elapsed()));
    }
    times.sort_unstable();
    Ok(json!({"medianMillis": f64::from(quantile(&times, 0.5)) / 1e3}))
}

fn name(pod: &Value) -> &str {
    pod["metadata"]["name"].as_str().unwrap_or_default()
}

async fn create(mut connection: Connection, pod: &Value) -> Result<()> {
    connection.drain(Method::POST, PODS, pod.to_string().into()).await.map(drop)
}

struct Watch {
    body: Incoming,
    buffer: Vec<u8>,
}

impl Watch {
    async fn until_running(&mut self, mut names: BTreeSet<&str>) -> Result<()> {
        while !names.is_empty() {
            let event = tokio::time::timeout(TIMEOUT, self.next()).await;
            let event = event.with_context(|| format!("waiting for the pods {names:?}"))??;
            ensure!(event["type"] != "ERROR", "watching the pods: {event}");
            let pod = &event["object"];
            ensure!(pod["status"]["phase"] != "Failed", "a pod has failed: {pod}");
            if pod["status"]["phase"] == "Running" {
                names.remove(name(pod));
            }
        }
        Ok(())
    }

    async fn next(&mut self) -> Result<Value> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.buffer) {
                let event = serde_json::from_slice(&self.buffer[..end]).context("reading a watch event");
                self.buffer.drain(..=end);
                return event;
            }
            let frame = self.body.frame().await.context("the watch of the pods has ended")??;
            self.buffer.extend_from_slice(frame.data_ref().map_or(&[], |data| &data[..]));
        }
    }
}
