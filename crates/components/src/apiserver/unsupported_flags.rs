//! The flags of upstream's kube-apiserver that Corten does not implement, and how each is treated.

use crate::flags::unsupported::UnsupportedFlag::{Entries, Ignored, Only, Rejected};
use crate::flags::unsupported::ValueType::{Bool, Duration, Integer, Number, Text};
use crate::flags::unsupported::{FlagRules, Table, UnsupportedFlags};

pub type UnsupportedApiServerFlags = UnsupportedFlags<ApiServerTable>;

pub enum ApiServerTable {}

impl Table for ApiServerTable {
    const PARTS: &'static [FlagRules] = &[TABLE];
}

const BATCHES: &str = "audit events are delivered without throttling or delay";
const EMULATION: &str = "an emulated version has only the resources that it had itself";
const TRUNCATION: &str = "audit events are not truncated";
const CACHE: &str = "the store itself is the watch cache, and holds every object once";

/// Sorted by name.
const TABLE: FlagRules = &[
    ("admission-control", Rejected("use --enable-admission-plugins and --disable-admission-plugins")),
    ("allow-metric-labels", Rejected("metric labels cannot be restricted")),
    ("allow-metric-labels-manifest", Rejected("metric labels cannot be restricted")),
    ("apiserver-count", Ignored(Integer, "API servers are counted by their leases")),
    ("audit-log-batch-max-size", Ignored(Integer, BATCHES)),
    ("audit-log-batch-max-wait", Ignored(Duration, BATCHES)),
    ("audit-log-batch-throttle-burst", Ignored(Integer, BATCHES)),
    ("audit-log-batch-throttle-enable", Ignored(Bool, BATCHES)),
    ("audit-log-batch-throttle-qps", Ignored(Number, BATCHES)),
    ("audit-log-truncate-enabled", Only(&["false"], TRUNCATION)),
    ("audit-log-truncate-max-batch-size", Ignored(Integer, TRUNCATION)),
    ("audit-log-truncate-max-event-size", Ignored(Integer, TRUNCATION)),
    ("audit-webhook-batch-throttle-burst", Ignored(Integer, BATCHES)),
    ("audit-webhook-batch-throttle-enable", Ignored(Bool, BATCHES)),
    ("audit-webhook-batch-throttle-qps", Ignored(Number, BATCHES)),
    ("audit-webhook-truncate-enabled", Only(&["false"], TRUNCATION)),
    ("audit-webhook-truncate-max-batch-size", Ignored(Integer, TRUNCATION)),
    ("audit-webhook-truncate-max-event-size", Ignored(Integer, TRUNCATION)),
    ("contention-profiling", Only(&["false"], "profiling is not supported")),
    ("debug-socket-path", Only(&[""], "profiling is not supported")),
    ("default-watch-cache-size", Ignored(Integer, CACHE)),
    (
        "delete-collection-workers",
        Ignored(Integer, "the store commits the deletions of a collection together"),
    ),
    ("disable-http2-serving", Only(&["false"], "HTTP/2 is always offered")),
    ("disabled-metrics", Rejected("metrics cannot be turned off one by one")),
    ("emulation-forward-compatible", Only(&["false"], EMULATION)),
    ("enable-garbage-collector", Only(&["true"], "garbage collection is always on")),
    ("enable-logs-handler", Only(&["false"], "the host's logs are not served")),
    ("etcd-count-metric-poll-period", Ignored(Duration, "objects are counted when metrics are scraped")),
    (
        "etcd-db-metric-poll-interval",
        Ignored(Duration, "the store's size is measured when metrics are scraped"),
    ),
    ("etcd-healthcheck-timeout", Ignored(Duration, "the timeout for an external etcd is always two seconds")),
    ("etcd-readycheck-timeout", Ignored(Duration, "the timeout for an external etcd is always two seconds")),
    ("etcd-servers-overrides", Entries(other_store)),
    ("http2-max-streams-per-connection", Ignored(Integer, "the limit of streams per connection is fixed")),
    ("kubelet-read-only-port", Only(&["0"], "the kubelets' read-only port is not used")),
    ("kubelet-timeout", Ignored(Duration, "connections to kubelets last as long as their requests")),
    ("kubernetes-service-node-port", Only(&["0"], "the kubernetes Service has no node port")),
    ("lease-reuse-duration-seconds", Ignored(Integer, "storage leases are always reused for 60 seconds")),
    ("log-json-info-buffer-size", Rejected("log lines are written at once")),
    ("log-json-split-stream", Rejected("all logs go to one stream")),
    ("log-text-info-buffer-size", Ignored(Text, "log lines are written at once")),
    ("log-text-split-stream", Rejected("all logs go to one stream")),
    ("max-connection-bytes-per-sec", Only(&["0"], "connections are not throttled")),
    ("permit-address-sharing", Only(&["false"], "address sharing is not supported")),
    ("permit-port-sharing", Only(&["false"], "port sharing is not supported")),
    ("profiling", Only(&["false"], "profiling is not supported")),
    ("runtime-config-emulation-forward-compatible", Only(&["false"], EMULATION)),
    ("show-hidden-metrics-for-version", Ignored(Text, "no metrics are hidden")),
    ("storage-backend", Only(&["etcd3", ""], "the store keeps etcd3's data model")),
    ("storage-initialization-timeout", Ignored(Duration, "the store is in this process")),
    (
        "storage-media-type",
        Only(&["application/vnd.kubernetes.protobuf", ""], "built-in kinds are stored in protobuf"),
    ),
    ("tls-curve-preferences", Rejected("the TLS library's own list is used")),
    ("tracing-config-file", Rejected("tracing is not supported")),
    ("watch-cache", Only(&["true"], CACHE)),
    ("watch-cache-sizes", Ignored(Text, CACHE)),
];

/// Judges an entry of `--etcd-servers-overrides`. An override for events is ignored, since those in the other
/// etcd would soon expire anyway. Any other is rejected, since its objects would seem lost.
fn other_store(entry: &str) -> Result<&'static str, &'static str> {
    const FORM: &str = "expected group/resource#servers, with semicolons between the servers";
    let (resource, servers) = entry.split_once('#').ok_or(FORM)?;
    if resource.matches('/').count() != 1 || servers.contains('#') || servers.split(';').any(str::is_empty) {
        return Err(FORM);
    }
    match resource {
        "/events" | "events.k8s.io/events" => {
            Ok("events are kept in the main store, and those in the other etcd are not read")
        }
        _ => Err("all resources are in one store (--etcd-servers), and only events may be named"),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;

    #[test]
    fn nothing_is_ignored_in_silence() {
        assert!(TABLE.is_sorted_by_key(|(flag, _)| *flag));
        let table: [(&[&str], Result<usize, &str>); 9] = [
            (&[], Ok(0)),
            (&["--profiling=false", "--storage-backend", "etcd3", "--watch-cache"], Ok(0)),
            (&["--watch-cache-sizes=pods#100", "--kubelet-timeout", "5s"], Ok(2)),
            (&["--profiling"], Err("--profiling: profiling is not supported")),
            (&["--etcd-servers-overrides=/events#https://127.0.0.1:2379"], Ok(1)),
            (&["--etcd-servers-overrides="], Ok(0)),
            (
                &["--audit-log-truncate-enabled"],
                Err("--audit-log-truncate-enabled: audit events are not truncated"),
            ),
            (&["--admission-control=NodeRestriction"], Err("--enable-admission-plugins")),
            (&["--nonsense"], Err("unexpected argument '--nonsense' found")),
        ];
        for (arguments, expect) in table {
            let command = UnsupportedApiServerFlags::augment_args(Command::new("x"));
            let parsed = command.try_get_matches_from(["x"].iter().chain(arguments.iter()));
            match (parsed.and_then(|matches| UnsupportedApiServerFlags::from_arg_matches(&matches)), expect) {
                (Ok(other), Ok(ignored)) => assert_eq!(other.ignored.len(), ignored, "{arguments:?}"),
                (Err(error), Err(why)) => {
                    let text = error.to_string();
                    assert!(text.contains(why), "{arguments:?}: {text}");
                }
                (got, expect) => panic!("{arguments:?}: {:?} for {expect:?}", got.map(|o| o.ignored)),
            }
        }
    }
}
