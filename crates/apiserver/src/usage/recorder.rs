//! Measures all nodes for one period, and saves every few periods.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};
use tree::Value;
use usage::{Error, Files, Key, Kind, Origin, Recording, Round, Sampler, Summary};

use super::objects::{self, Pods, items, text};
use super::{FetchSummary, MAX_BYTES, Usage, seconds};

/// The period is one interval for each this many nodes or pods, so that the work per second has a limit.
const NODES_PER_INTERVAL: usize = 100;
const PODS_PER_INTERVAL: usize = 2000;
/// With more pods in the cluster, only nodes and routes are recorded.
const MAX_PODS: usize = 10_000;
/// With these, a period is long enough even if all nodes hang.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_FETCHES: usize = 32;
/// For how many periods a clock may be behind the recording before that part of it is dropped. A machine without a
/// battery starts in the past, until it has asked a time server.
const MAX_PERIODS_BEHIND: u32 = 10;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub struct Recorder<'a> {
    usage: &'a Usage,
    report: &'a dyn Fn(Option<&Error>),
    /// `None` if they could not be read. Nothing is saved then.
    files: Option<Files>,
    has_failed_to_save: bool,
    sampler: Sampler,
    pods: Pods,
    began: Instant,
    /// In seconds.
    period: i64,
    periods_behind: u32,
    /// The end of the last period, in Unix seconds.
    end: Option<i64>,
}

/// The intervals in a period.
fn intervals(nodes: usize, pods: usize) -> usize {
    nodes.div_ceil(NODES_PER_INTERVAL).max(pods.min(MAX_PODS).div_ceil(PODS_PER_INTERVAL)).max(1)
}

/// Whether a kubelet reports this Node. Any other would only make the request time out.
fn has_kubelet(node: &Value) -> bool {
    let ready = items(&node["status"]["conditions"]).iter().find(|condition| condition["type"] == "Ready");
    ready.is_some_and(|ready| ready["status"] != "Unknown")
        && !text(&node["status"]["nodeInfo"]["containerRuntimeVersion"]).starts_with("hollow:")
}

impl<'a> Recorder<'a> {
    pub async fn load(usage: &'a Usage, report: &'a dyn Fn(Option<&Error>)) -> Recorder<'a> {
        let (storage, config) = (&usage.storage, &usage.config);
        // A store that only lags must not be mistaken for one that was restored.
        while storage.store().linearizable().await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
        let origin =
            Origin { cluster_id: storage.store().status().cluster_id, revision: storage.store().revision() };
        let mut recording = Recording::new(seconds(config.retention), MAX_BYTES);
        let files =
            Files::load(config.disk.clone(), origin, &mut recording, |key| objects::exists(storage, key));
        *usage.recording.lock().await = recording;
        Recorder {
            usage,
            report,
            files: files.inspect_err(|error| report(Some(error))).ok(),
            has_failed_to_save: false,
            sampler: Sampler::default(),
            pods: Pods::default(),
            began: Instant::now(),
            period: seconds(config.interval).max(1),
            periods_behind: 0,
            end: None,
        }
    }

    pub fn period(&self) -> Duration {
        Duration::from_secs(self.period.unsigned_abs())
    }

    /// Records the period that ends about now.
    pub async fn record(&mut self, fetch: FetchSummary<'_>) {
        let end =
            (self.usage.clock.now().as_millisecond() + self.period * 500) / 1000 / self.period * self.period;
        let mut round = Round::new(end, self.period);
        self.measure(&mut round, fetch).await;
        let mut recording = self.usage.recording.lock().await;
        self.periods_behind = if round.start() < recording.end() { self.periods_behind + 1 } else { 0 };
        if (1..=MAX_PERIODS_BEHIND).contains(&self.periods_behind) {
            return;
        }
        self.files.iter_mut().for_each(|files| files.note_round(round.start()));
        recording.add(round.start(), round.into_points());
        let save_interval = 2 * recording.step();
        drop(recording);
        if self.end.replace(end).is_some_and(|before| before / save_interval != end / save_interval) {
            self.save().await;
            self.usage.recording.lock().await.thin(end);
        }
    }

    async fn measure(&mut self, round: &mut Round, fetch: FetchSummary<'_>) {
        let (storage, began) = (&self.usage.storage, self.began);
        let [nodes, pods] = [Kind::Node, Kind::Pod].map(|kind| objects::all(storage, kind));
        self.period = seconds(self.usage.config.interval).max(1) * intervals(nodes.len(), pods.len()) as i64;
        self.pods.update(storage, if pods.len() <= MAX_PODS { &pods } else { &[] });
        drop(pods);
        let decoded =
            nodes.into_iter().filter_map(|kv| Some((objects::decode(storage, Kind::Node, &kv)?, kv)));
        let requests = decoded.map(|(node, kv)| async move {
            let key = Key::new(Kind::Node, "", text(&node["metadata"]["name"]), kv.create_revision);
            if !has_kubelet(&node) {
                return (key, Err("no kubelet reports it".to_owned()));
            }
            let response = timeout(FETCH_TIMEOUT, fetch(&node)).await;
            let at = began.elapsed();
            let json = response.unwrap_or_else(|_| Err("the request timed out".to_owned()));
            (key, json.and_then(|json| Summary::parse(&json).map_err(|it| it.to_string())).map(|it| (it, at)))
        });
        let mut responses = stream::iter(requests).buffer_unordered(CONCURRENT_FETCHES);
        let (by_node, mut names) = (self.pods.by_node(), BTreeSet::new());
        while let Some((node, response)) = responses.next().await {
            let pods = by_node.get(&*node.name).map(Vec::as_slice).unwrap_or_default();
            let find = |kind, namespace: &str, name: &str| objects::find(storage, kind, namespace, name);
            match response {
                Ok((summary, at)) => self.sampler.add_node(round, (&node, pods), (&summary, at), find),
                Err(why) => {
                    // A line each minute would wear the disk. The Node's conditions report what is wrong.
                    tracing::debug!(node = &*node.name, %why, "a node's usage is not recorded");
                    round.miss_node(pods);
                }
            }
            names.insert(node.name);
        }
        self.sampler.retain_nodes(|name| names.contains(name));
    }

    /// Also forgets the objects that are gone.
    pub async fn save(&mut self) {
        let (storage, mut recording) = (&self.usage.storage, self.usage.recording.lock().await);
        recording.retain(|key| objects::exists(storage, key));
        let Some((files, end)) = self.files.as_mut().zip(self.end) else { return };
        let block = files.unsaved(&recording, storage.store().revision());
        drop(recording);
        let error = files.append(&block, end).err().map(Error::from);
        if error.is_some() != self.has_failed_to_save {
            self.has_failed_to_save = error.is_some();
            (self.report)(error.as_ref());
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_large_cluster_is_measured_less_often() {
        for (nodes, pods, expected) in
            [(0, 0, 1), (100, 2000, 1), (101, 5, 2), (3, 6000, 3), (5000, 150_000, 50)]
        {
            assert_eq!(super::intervals(nodes, pods), expected, "{nodes} {pods}");
        }
    }
}
