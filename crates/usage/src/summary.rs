//! The parts of a kubelet's `/stats/summary` that are recorded. An absent value was not measured.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::key::Kind;
use crate::point::{CLIENT_ERRORS, DURATIONS, FIRST_DURATION, SERVER_ERRORS, Values};

/// Upstream's kubelet ignores the parameter. Corten's leaves out what is costly, and adds the fields that are marked here.
pub const SUMMARY_PATH: &str = "/stats/summary?for_recording=true";

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Summary {
    pub(crate) node: Usage,
    pub(crate) pods: Option<Vec<Pod>>,
    /// Corten's: the Ingress's metrics in Prometheus' format. Empty if the node does not serve it.
    pub(crate) ingress_metrics: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Usage {
    pub name: String,
    pub start_time: Option<String>,
    pub cpu: Option<Cpu>,
    pub memory: Option<Memory>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Cpu {
    pub time: Option<String>,
    pub usage_core_nano_seconds: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Memory {
    pub working_set_bytes: Option<u64>,
    pub rss_bytes: Option<u64>,
    /// Corten's. Unlike the RSS, it has shared memory and the kernel's.
    pub unreclaimable_bytes: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Pod {
    pub pod_ref: Reference,
    pub containers: Option<Vec<Usage>>,
    pub volume: Vec<Volume>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Reference {
    pub name: String,
    pub uid: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Volume {
    pub pvc_ref: Option<Reference>,
    pub used_bytes: Option<u64>,
    pub available_bytes: Option<u64>,
    pub capacity_bytes: Option<u64>,
    /// Corten's: the volume is a directory without a quota, so the two figures above are its disk's.
    pub shares_disk: bool,
}

/// The counters of each route by its kind, namespace and name. Those of durations are cumulative, as in Prometheus.
pub(crate) type RouteCounters = BTreeMap<(Kind, String, String), Values>;

impl Summary {
    pub fn parse(json: &[u8]) -> serde_json::Result<Summary> {
        serde_json::from_slice(json)
    }

    /// `None` if the node does not serve the Ingress, or its process did not respond.
    pub(crate) fn routes(&self) -> Option<RouteCounters> {
        let mut routes = RouteCounters::new();
        for (route, field, count) in self.ingress_metrics.lines().filter_map(route_sample) {
            let counter = &mut routes.entry(route).or_default()[field];
            *counter = counter.saturating_add(count);
        }
        (!self.ingress_metrics.is_empty()).then_some(routes)
    }
}

/// No label needs quoting, since they are the names of objects.
fn route_sample(line: &str) -> Option<((Kind, String, String), usize, i64)> {
    let (metric, rest) = line.strip_prefix("corten_ingress_")?.split_once('{')?;
    let (labels, count) = rest.split_once("} ")?;
    let label = |name: &str| {
        labels.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix("=\"")?.strip_suffix('"'))
    };
    let field = match metric {
        "requests_total" if label("status")?.starts_with('4') => CLIENT_ERRORS,
        "requests_total" if label("status")?.starts_with('5') => SERVER_ERRORS,
        "request_duration_seconds_bucket" => {
            let bound: f64 = label("le")?.parse().ok()?;
            FIRST_DURATION + DURATIONS.iter().position(|known| *known == bound)?
        }
        _ => return None,
    };
    let kinds = [Kind::Ingress, Kind::HttpRoute, Kind::GrpcRoute];
    let kind = kinds.into_iter().find(|kind| Some(kind.name()) == label("kind"))?;
    let route = (kind, label("namespace")?.to_owned(), label("name")?.to_owned());
    Some((route, field, count.parse().ok().filter(|count| *count >= 0)?))
}
