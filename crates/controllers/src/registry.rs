//! The list of controllers, and their selection by `--controllers`.

use ordered::StableSort;

use crate::context::Context;
use crate::{
    Config, ConfigError, bootstrap, certificates, clusterroleaggregation, cronjob, daemon, deployment,
    devicetainteviction, disruption, endpoint, endpointslice, endpointslicemirroring, garbagecollector, job,
    namespace, nodeipam, nodelifecycle, podautoscaler, podgc, podgroupprotection, replicaset, resourceclaim,
    resourcequota, rootcacertpublisher, serviceaccount, servicecidrs, statefulset, storageversiongc,
    storageversionmigrator, tainteviction, ttl, ttlafterfinished, validatingadmissionpolicystatus, volume,
};

/// A controller: upstream's name and its older alias, its service account in kube-system, and its start
/// function.
pub(crate) struct Entry {
    pub(crate) name: &'static str,
    pub(crate) alias: &'static str,
    pub(crate) account: &'static str,
    pub(crate) start: fn(&Context),
}

const POD_GROUP_PROTECTION: &str = "podgroup-protection-controller";

/// The token controller issues the tokens that other controllers may need. It runs regardless of the
/// selection, with the controller manager's own identity.
const TOKEN_CONTROLLER: &str = "serviceaccount-token-controller";
const MIGRATOR: &str = "storage-version-migrator-controller";
const TRUST_BUNDLE_PUBLISHER: &str = "kube-apiserver-serving-clustertrustbundle-publisher-controller";
const POD_REQUEST_CLEANER: &str = "podcertificaterequest-cleaner-controller";

const ALL: &[Entry] = &[
    Entry {
        name: TOKEN_CONTROLLER,
        alias: "serviceaccount-token",
        account: "",
        start: serviceaccount::tokens::start,
    },
    Entry {
        name: "endpoints-controller",
        alias: "endpoint",
        account: "endpoint-controller",
        start: endpoint::start,
    },
    Entry {
        name: "endpointslice-controller",
        alias: "endpointslice",
        account: "endpointslice-controller",
        start: endpointslice::start,
    },
    Entry {
        name: "endpointslice-mirroring-controller",
        alias: "endpointslicemirroring",
        account: "endpointslicemirroring-controller",
        start: endpointslicemirroring::start,
    },
    Entry {
        name: "pod-garbage-collector-controller",
        alias: "podgc",
        account: "pod-garbage-collector",
        start: podgc::start,
    },
    Entry {
        name: "namespace-controller",
        alias: "namespace",
        account: "namespace-controller",
        start: namespace::start,
    },
    Entry {
        name: "serviceaccount-controller",
        alias: "serviceaccount",
        account: "service-account-controller",
        start: serviceaccount::start,
    },
    Entry {
        name: "garbage-collector-controller",
        alias: "garbagecollector",
        account: "generic-garbage-collector",
        start: garbagecollector::start,
    },
    Entry {
        name: POD_GROUP_PROTECTION,
        alias: POD_GROUP_PROTECTION,
        account: POD_GROUP_PROTECTION,
        start: podgroupprotection::start,
    },
    Entry { name: "job-controller", alias: "job", account: "job-controller", start: job::start },
    Entry {
        name: "daemonset-controller",
        alias: "daemonset",
        account: "daemon-set-controller",
        start: daemon::start,
    },
    Entry {
        name: "deployment-controller",
        alias: "deployment",
        account: "deployment-controller",
        start: deployment::start,
    },
    Entry {
        name: "replicaset-controller",
        alias: "replicaset",
        account: "replicaset-controller",
        start: replicaset::start,
    },
    Entry {
        name: "statefulset-controller",
        alias: "statefulset",
        account: "statefulset-controller",
        start: statefulset::start,
    },
    Entry {
        name: "horizontal-pod-autoscaler-controller",
        alias: "horizontalpodautoscaling",
        account: "horizontal-pod-autoscaler",
        start: podautoscaler::start,
    },
    Entry {
        name: "disruption-controller",
        alias: "disruption",
        account: "disruption-controller",
        start: disruption::start,
    },
    Entry {
        name: "resourcequota-controller",
        alias: "resourcequota",
        account: "resourcequota-controller",
        start: resourcequota::start,
    },
    Entry {
        name: "replicationcontroller-controller",
        alias: "replicationcontroller",
        account: "replication-controller",
        start: replicaset::start_replication_controller,
    },
    Entry {
        name: "cronjob-controller",
        alias: "cronjob",
        account: "cronjob-controller",
        start: cronjob::start,
    },
    Entry {
        name: "service-cidr-controller",
        alias: "service-cidr-controller",
        account: "service-cidrs-controller",
        start: servicecidrs::start,
    },
    Entry { name: "ttl-controller", alias: "ttl", account: "ttl-controller", start: ttl::start },
    Entry {
        name: "certificatesigningrequest-signing-controller",
        alias: "csrsigning",
        account: "certificate-controller",
        start: certificates::signer::start,
    },
    Entry {
        name: "certificatesigningrequest-approving-controller",
        alias: "csrapproving",
        account: "certificate-controller",
        start: certificates::approver::start,
    },
    Entry {
        name: "certificatesigningrequest-cleaner-controller",
        alias: "csrcleaner",
        account: "certificate-controller",
        start: certificates::cleaner::start,
    },
    Entry {
        name: "bootstrap-signer-controller",
        alias: "bootstrapsigner",
        account: "bootstrap-signer",
        start: bootstrap::signer::start,
    },
    Entry {
        name: "token-cleaner-controller",
        alias: "tokencleaner",
        account: "token-cleaner",
        start: bootstrap::token_cleaner::start,
    },
    Entry {
        name: "node-ipam-controller",
        alias: "nodeipam",
        account: "node-controller",
        start: nodeipam::start,
    },
    Entry {
        name: "node-lifecycle-controller",
        alias: "nodelifecycle",
        account: "node-controller",
        start: nodelifecycle::start,
    },
    Entry {
        name: "taint-eviction-controller",
        alias: "taint-eviction-controller",
        account: "node-controller",
        start: tainteviction::start,
    },
    Entry {
        name: "persistentvolume-binder-controller",
        alias: "persistentvolume-binder",
        account: "persistent-volume-binder",
        start: volume::persistentvolume::start,
    },
    Entry {
        name: "persistentvolume-attach-detach-controller",
        alias: "attachdetach",
        account: "attachdetach-controller",
        start: volume::attachdetach::start,
    },
    Entry {
        name: "persistentvolume-expander-controller",
        alias: "persistentvolume-expander",
        account: "expand-controller",
        start: volume::expand::start,
    },
    Entry {
        name: "clusterrole-aggregation-controller",
        alias: "clusterrole-aggregation",
        account: "clusterrole-aggregation-controller",
        start: clusterroleaggregation::start,
    },
    Entry {
        name: "ttl-after-finished-controller",
        alias: "ttl-after-finished",
        account: "ttl-after-finished-controller",
        start: ttlafterfinished::start,
    },
    Entry {
        name: "persistentvolumeclaim-protection-controller",
        alias: "pvc-protection",
        account: "pvc-protection-controller",
        start: volume::pvcprotection::start,
    },
    Entry {
        name: "persistentvolume-protection-controller",
        alias: "pv-protection",
        account: "pv-protection-controller",
        start: volume::pvprotection::start,
    },
    Entry {
        name: "volumeattributesclass-protection-controller",
        alias: "volumeattributesclass-protection-controller",
        account: "volumeattributesclass-protection-controller",
        start: volume::vacprotection::start,
    },
    Entry {
        name: "root-ca-certificate-publisher-controller",
        alias: "root-ca-cert-publisher",
        account: "root-ca-cert-publisher",
        start: rootcacertpublisher::start,
    },
    Entry {
        name: "storageversion-garbage-collector-controller",
        alias: "storage-version-gc",
        account: "storage-version-garbage-collector",
        start: storageversiongc::start,
    },
    Entry {
        name: "resourceclaim-controller",
        alias: "resource-claim-controller",
        account: "resource-claim-controller",
        start: resourceclaim::start,
    },
    Entry {
        name: "device-taint-eviction-controller",
        alias: "device-taint-eviction-controller",
        account: "device-taint-eviction-controller",
        start: devicetainteviction::start,
    },
    Entry {
        name: "legacy-serviceaccount-token-cleaner-controller",
        alias: "legacy-service-account-token-cleaner",
        account: "legacy-service-account-token-cleaner",
        start: serviceaccount::legacy_token_cleaner::start,
    },
    Entry {
        name: "ephemeral-volume-controller",
        alias: "ephemeral-volume",
        account: "ephemeral-volume-controller",
        start: volume::ephemeral::start,
    },
    Entry {
        name: "validatingadmissionpolicy-status-controller",
        alias: "validatingadmissionpolicy-status-controller",
        account: "validatingadmissionpolicy-status-controller",
        start: validatingadmissionpolicystatus::start,
    },
    Entry {
        name: "selinux-warning-controller",
        alias: "selinux-warning-controller",
        account: "selinux-warning-controller",
        start: volume::selinuxwarning::start,
    },
    Entry {
        name: MIGRATOR,
        alias: "svm",
        account: "storage-version-migrator-controller",
        start: storageversionmigrator::start,
    },
    Entry {
        name: TRUST_BUNDLE_PUBLISHER,
        alias: TRUST_BUNDLE_PUBLISHER,
        account: "kube-apiserver-serving-clustertrustbundle-publisher",
        start: certificates::trust_bundle_publisher::start,
    },
    Entry {
        name: POD_REQUEST_CLEANER,
        alias: POD_REQUEST_CLEANER,
        account: "podcertificaterequestcleaner",
        start: certificates::pod_request_cleaner::start,
    },
];

/// Controllers that are off by default.
const DISABLED_BY_DEFAULT: &[&str] =
    &["bootstrap-signer-controller", "token-cleaner-controller", "selinux-warning-controller"];

/// Upstream controllers that do not start there either, because their feature gates are off.
const GATED: [&str; 1] = ["resourcepoolstatusrequest-controller"];

/// Upstream accepted these names until v1.36, and started nothing for them. Saved settings may have them.
const CLOUD: [&str; 6] = [
    "cloud-node-lifecycle-controller",
    "cloud-node-lifecycle",
    "node-route-controller",
    "route",
    "service-lb-controller",
    "service",
];

/// The names of all controllers, in order.
pub fn names() -> impl Iterator<Item = &'static str> {
    ALL.iter().map(|entry| entry.name)
}

/// The help text of `--controllers`, in upstream's wording, with upstream's names.
pub fn help() -> String {
    let mut all: Vec<&str> = names().chain(GATED).collect();
    all.stable_sort();
    let mut off = DISABLED_BY_DEFAULT.to_vec();
    off.stable_sort();
    format!(
        "A list of controllers to enable. '*' enables all on-by-default controllers, 'foo' enables the controller named \
         'foo', '-foo' disables the controller named 'foo'.\nAll controllers: {}\nDisabled-by-default controllers: {}",
        all.join(", "),
        off.join(", "),
    )
}

/// Selects the controllers as upstream does: the first mention of a name wins, and `*` covers those not
/// mentioned.
pub(crate) fn choose(selection: &[String]) -> Result<Vec<&'static Entry>, ConfigError> {
    for text in selection.iter().filter(|text| *text != "*") {
        let name = text.strip_prefix('-').unwrap_or(text);
        let is_enabled = !text.starts_with('-');
        if ALL.iter().any(|entry| entry.goes_by(name)) {
            continue;
        } else if GATED.contains(&name) {
            if is_enabled {
                tracing::info!(
                    controller = name,
                    "not starting the controller, because its feature is disabled"
                );
            }
        } else if CLOUD.contains(&name) {
            if is_enabled {
                tracing::warn!(
                    controller = name,
                    "not starting the controller: run a cloud controller manager"
                );
            }
        } else {
            return Err(ConfigError(format!("{name:?} is not in the list of known controllers")));
        }
    }
    let all = selection.iter().any(|text| text == "*");
    let runs = |entry: &&Entry| {
        let mut words = selection.iter().map(|text| match text.strip_prefix('-') {
            Some(name) => (name, false),
            None => (text.as_str(), true),
        });
        let word = words.find(|(name, _)| entry.goes_by(name)).map(|(_, is_enabled)| is_enabled);
        entry.name == TOKEN_CONTROLLER || word.unwrap_or(all && !DISABLED_BY_DEFAULT.contains(&entry.name))
    };
    Ok(ALL.iter().filter(runs).collect())
}

impl Config {
    /// This version of PodGroups is served from v1.37 on.
    pub(crate) fn has_pod_groups(&self) -> bool {
        self.gates.enabled("GenericWorkload")
            && self.gates.release() >= apimachinery::version::Release { minor: 37 }
    }
}

impl Entry {
    /// Whether the controller's own flag or feature gate, if any, enables it. Otherwise it does not start and
    /// gets no service account.
    pub(crate) fn is_enabled(&self, config: &Config) -> bool {
        match self.name {
            POD_GROUP_PROTECTION => config.has_pod_groups(),
            "garbage-collector-controller" => config.enable_garbage_collector,
            "storageversion-garbage-collector-controller" => config.gates.enabled("StorageVersionAPI"),
            MIGRATOR => config.gates.enabled("StorageVersionMigrator"),
            TRUST_BUNDLE_PUBLISHER => config.gates.enabled("ClusterTrustBundle"),
            POD_REQUEST_CLEANER => config.gates.enabled("PodCertificateRequest"),
            _ => true,
        }
    }

    fn goes_by(&self, name: &str) -> bool {
        self.name == name || self.alias == name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection() {
        let check = |selection: &[&str], expect: Option<Vec<&str>>| {
            let selection: Vec<String> = selection.iter().map(ToString::to_string).collect();
            let got = choose(&selection).ok().map(|all| all.iter().map(|e| e.name).collect::<Vec<_>>());
            assert_eq!(got, expect, "{selection:?}");
        };
        let (deployment, namespace) = ("deployment-controller", "namespace-controller");
        check(&["replicaset", deployment], Some(vec![TOKEN_CONTROLLER, deployment, "replicaset-controller"]));
        let without = |out: &[&str]| Some(names().filter(|name| !out.contains(name)).collect::<Vec<_>>());
        let [signer, cleaner, selinux] =
            [DISABLED_BY_DEFAULT[0], DISABLED_BY_DEFAULT[1], DISABLED_BY_DEFAULT[2]];
        check(&["*"], without(&[signer, cleaner, selinux]));
        check(&["*", "-namespace"], without(&[signer, cleaner, selinux, namespace]));
        check(&["-namespace", "*", "namespace"], without(&[signer, cleaner, selinux, namespace]));
        check(&["namespace", "-namespace"], Some(vec![TOKEN_CONTROLLER, namespace]));
        // kubeadm's selection.
        check(&["*", "bootstrapsigner", "tokencleaner"], without(&[selinux]));
        check(
            &["*", "podgroup-protection-controller", "-ttl"],
            without(&[signer, cleaner, selinux, "ttl-controller"]),
        );
        check(&["-serviceaccount-token"], Some(vec![TOKEN_CONTROLLER]));
        // k3s's selection.
        check(&["*", "-service", "-route", "-cloud-node-lifecycle"], without(&[signer, cleaner, selinux]));
        check(&["nonsense"], None);
        check(&["-nonsense", "*"], None);
    }

    /// `cmd/kube-controller-manager/names` of v1.37.
    #[test]
    fn every_name_of_upstream_is_known_once() {
        const UPSTREAM: &str = "bootstrap-signer certificatesigningrequest-approving certificatesigningrequest-cleaner \
            certificatesigningrequest-signing clusterrole-aggregation cronjob daemonset deployment \
            device-taint-eviction disruption endpoints endpointslice endpointslice-mirroring ephemeral-volume \
            garbage-collector horizontal-pod-autoscaler job kube-apiserver-serving-clustertrustbundle-publisher \
            legacy-serviceaccount-token-cleaner namespace node-ipam node-lifecycle \
            persistentvolume-attach-detach persistentvolume-binder persistentvolume-expander persistentvolume-protection \
            persistentvolumeclaim-protection pod-garbage-collector podcertificaterequest-cleaner podgroup-protection \
            replicaset replicationcontroller resourceclaim resourcepoolstatusrequest resourcequota \
            root-ca-certificate-publisher selinux-warning service-cidr serviceaccount serviceaccount-token \
            statefulset storage-version-migrator storageversion-garbage-collector taint-eviction token-cleaner ttl \
            ttl-after-finished validatingadmissionpolicy-status volumeattributesclass-protection";
        let mut known: Vec<&str> = names().chain(GATED).collect();
        known.sort_unstable();
        let mut upstream: Vec<String> =
            UPSTREAM.split_whitespace().map(|name| format!("{name}-controller")).collect();
        upstream.sort_unstable();
        assert_eq!(known, upstream);
    }
}
