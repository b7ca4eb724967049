//! The cache of kubelet statistics (`/stats/summary`). `metrics_api` fills and serves it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use serde::Deserialize;
use tokio::time::Instant;

use crate::single_flight::SingleFlight;

/// The parts of a summary that are used. A missing value was not measured.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Summary {
    pub(crate) node: Usage,
    pub(crate) pods: Vec<Pod>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Usage {
    pub(crate) name: String,
    pub(crate) cpu: Cpu,
    pub(crate) memory: Memory,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Cpu {
    pub(crate) time: String,
    pub(crate) usage_nano_cores: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Memory {
    pub(crate) working_set_bytes: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Pod {
    pub(crate) pod_ref: PodRef,
    pub(crate) containers: Vec<Usage>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodRef {
    pub(crate) name: String,
    pub(crate) namespace: String,
}

/// The latest summary per node. Concurrent requests for one node share a single scrape.
#[derive(Default)]
pub struct Scrapes {
    pub(crate) last: Arc<ScrapeCache>,
    pub(crate) flights: SingleFlight<String, Option<Arc<Summary>>>,
}

pub(crate) type ScrapeCache = Mutex<BTreeMap<String, ScrapeResult>>;

pub(crate) struct ScrapeResult {
    pub(crate) at: Instant,
    pub(crate) summary: Option<Arc<Summary>>,
}
