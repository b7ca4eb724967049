//! Tests that plugins run in upstream's order. Asynchronous plugins are not called from the list, so the list
//! alone proves nothing: the test sends a request and reads the order from the stopwatch.

use std::{cell::RefCell, sync::Arc};

use apimachinery::clock::{Clock, Entropy};
use etcd::{Store, disk::SimDisk};
use jiff::Timestamp;
use tree::json;

use super::{Chain, Step, always_deny, configuration::Configuration, names, namespace_auto_provision};
use crate::request::UserInfo;
use crate::server::Config;
use crate::state::ApiServer;

/// `AllOrderedPlugins` of `pkg/kubeapiserver/options/plugins.go`. `d`: on by default, `m`: mutates, `v`:
/// validates.
const UPSTREAM: &[(&str, &str)] = &[
    ("AlwaysAdmit", "mv"),
    ("NamespaceAutoProvision", "m"),
    ("NamespaceLifecycle", "dm"),
    ("NamespaceExists", "v"),
    ("LimitPodHardAntiAffinityTopology", "v"),
    ("LimitRanger", "dmv"),
    ("ServiceAccount", "dmv"),
    ("NodeRestriction", "m"),
    ("TaintNodesByCondition", "dm"),
    ("AlwaysPullImages", "mv"),
    ("ImagePolicyWebhook", "v"),
    ("PodSecurity", "dv"),
    ("PodNodeSelector", "mv"),
    ("Priority", "dmv"),
    ("DefaultTolerationSeconds", "dm"),
    ("PodTolerationRestriction", "mv"),
    ("EventRateLimit", "v"),
    ("ExtendedResourceToleration", "m"),
    ("DefaultStorageClass", "dm"),
    ("StorageObjectInUseProtection", "dm"),
    ("PodGroupProtection", "dm"),
    ("OwnerReferencesPermissionEnforcement", "v"),
    ("PersistentVolumeClaimResize", "dv"),
    ("RuntimeClass", "dmv"),
    ("CertificateApproval", "dv"),
    ("CertificateSigning", "dv"),
    ("ClusterTrustBundleAttest", "dv"),
    ("CertificateSubjectRestriction", "dv"),
    ("DefaultIngressClass", "dm"),
    ("DenyServiceExternalIPs", "v"),
    ("PodTopologyLabels", "dm"),
    ("NodeDeclaredFeatureValidator", "dv"),
    ("PodResizeValidator", "dv"),
    ("MutatingAdmissionPolicy", "dm"),
    ("MutatingAdmissionWebhook", "dm"),
    ("ValidatingAdmissionPolicy", "dv"),
    ("ValidatingAdmissionWebhook", "dv"),
    ("ResourceQuota", "dv"),
    ("AlwaysDeny", "mv"),
];

/// The first does nothing. The second is not timed; `tests/optional_plugins.rs` shows that it runs first.
const UNSEEN: [&str; 2] = ["AlwaysAdmit", namespace_auto_provision::NAME];

/// A plugin, and `m` or `v`.
type PluginCall = (&'static str, char);

thread_local! {
    static CALLS: RefCell<Vec<PluginCall>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn note(name: &'static str, step: Step) {
    CALLS.with_borrow_mut(|all| all.push((name, if step == Step::Admit { 'm' } else { 'v' })));
}

struct FixedClock;

impl Clock for FixedClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_second(1_700_000_000).unwrap()
    }
}

impl Entropy for FixedClock {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(1);
    }
}

/// The plugins that run when a namespace is created, and the status code if the request is rejected.
async fn ours(enabled: &[&str], namespace: &str) -> (Vec<PluginCall>, Option<u16>) {
    // A dry run writes nothing, so the writer need not run.
    let (store, _writer) = Store::open(etcd::Config::default(), Arc::new(SimDisk::seeded(1))).unwrap();
    let mut config = Config::new(crate::authentication::Config::default());
    config.admission = Chain::new(enabled, &[], Configuration::default());
    let server = ApiServer::build(config, store, Arc::new(FixedClock), Arc::new(FixedClock));
    let admin = UserInfo::new("admin", &["system:masters", "system:authenticated"]);
    let object = json!({"metadata": {"name": namespace}});
    let response =
        server.call(admin, http::Method::POST, "/api/v1/namespaces?dryRun=All", Some(&object)).await;
    (CALLS.take(), response.err().map(|status| status.code))
}

fn upstreams(enabled: &[&str], steps: &str) -> Vec<PluginCall> {
    let mut turns = Vec::new();
    for step in steps.chars() {
        for &(name, does) in UPSTREAM {
            // It is on by default here, because upstream's installers enable it.
            let is_on = does.contains('d') || name == "NodeRestriction" || enabled.contains(&name);
            if is_on && does.contains(step) && !UNSEEN.contains(&name) {
                turns.push((name, step));
            }
        }
    }
    turns
}

#[tokio::test]
async fn plugins_are_asked_in_upstreams_order() {
    assert_eq!(Vec::from_iter(names()), Vec::from_iter(UPSTREAM.iter().map(|(name, _)| *name)));
    assert_eq!(ours(&[], "n").await, (upstreams(&[], "mv"), None));
    let all: Vec<&str> = names().filter(|name| *name != always_deny::NAME).collect();
    assert_eq!(ours(&all, "n").await, (upstreams(&all, "mv"), None));
}

#[tokio::test]
async fn always_deny_refuses_after_all_that_mutate_and_before_validation() {
    let all: Vec<&str> = names().collect();
    for namespace in ["n", "Not a name"] {
        assert_eq!(ours(&all, namespace).await, (upstreams(&all, "m"), Some(403)), "{namespace}");
    }
}
