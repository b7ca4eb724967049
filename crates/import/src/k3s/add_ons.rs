//! Removes k3s's own objects, so that the built-in features take their place. Pure.
//!
//! An add-on that the user has taken over stays as ordinary objects, and the built-in feature is disabled instead.

use std::collections::BTreeSet;

use api::Read as _;
use api::core::v1::ConfigMap;
use network::dns::{CustomConfig, custom_files};
use tree::Value;

use super::local_path::{self, Places};
use super::traefik;
use crate::config::Config;
use crate::objects::{
    Objects, annotation, fields, full_name, items, label, name, remove_field, remove_items, text,
};
use crate::report::Report;

/// The manifests that k3s writes at each start, by the name that `disable` has for them.
pub const PACKAGED: [(&str, &str); 8] = [
    ("ccm", "ccm.yaml"),
    ("coredns", "coredns.yaml"),
    ("gateway-api-crd", "gateway-api-crd.yaml"),
    ("local-storage", "local-storage.yaml"),
    ("metrics-server", "metrics-server"),
    ("rolebindings", "rolebindings.yaml"),
    ("runtimes", "runtimes.yaml"),
    ("traefik", "traefik.yaml"),
];

/// The files in the folder `metrics-server`.
const METRICS_SERVER: [&str; 7] = [
    "aggregated-metrics-reader",
    "auth-delegator",
    "auth-reader",
    "metrics-apiservice",
    "metrics-server-deployment",
    "metrics-server-service",
    "resource-reader",
];

/// The objects of k3s's own controllers.
const OWN_KEYS: [&str; 9] = [
    "apiextensions.k8s.io/customresourcedefinitions/addons.k3s.cattle.io",
    "apiextensions.k8s.io/customresourcedefinitions/etcdsnapshotfiles.k3s.cattle.io",
    "configmaps/kube-system/k3s",
    "configmaps/kube-system/k3s-etcd",
    "configmaps/kube-system/k3s-etcd-snapshots",
    "leases/kube-system/k3s",
    "leases/kube-system/k3s-cloud-controller-manager",
    "leases/kube-system/k3s-etcd",
    "secrets/kube-system/k3s-serving",
];

const SERVICE_LB: &str = "svccontroller.k3s.cattle.io/";

/// The name of the object of this kind from which k3s has applied another. An Addon has the name of its file.
pub fn applied_from<'a>(object: &'a Value, kind: &str) -> &'a str {
    let owner = |field: &str| annotation(object, field);
    let is_its = owner("objectset.rio.cattle.io/owner-gvk").ends_with(kind)
        && owner("objectset.rio.cattle.io/owner-namespace") == "kube-system";
    if is_its { owner("objectset.rio.cattle.io/owner-name") } else { "" }
}

pub fn add_on_of(object: &Value) -> &str {
    applied_from(object, "Kind=Addon")
}

pub struct Editor<'a> {
    pub objects: &'a mut Objects,
    pub config: &'a mut Config,
    pub report: &'a mut Report,
    /// The packaged add-ons that have a `.skip` file.
    pub skipped: BTreeSet<&'static str>,
}

impl Editor<'_> {
    pub fn run(mut self, places: &Places) {
        self.keep_helm_image();
        self.dns();
        if self.gives_way("metrics-server", None) {
            self.replace("metrics-server", |_, object| METRICS_SERVER.contains(&add_on_of(object)));
        }
        let adopts_volumes = self.gives_way("local-storage", None);
        if adopts_volumes {
            let is_class = |key: &str| key.starts_with("storageclasses/");
            self.replace("local-path-provisioner", |key, object| {
                (add_on_of(object) == "local-storage" && !is_class(key))
                    || key.starts_with("pods/kube-system/helper-pod-")
            });
            local_path::adopt_classes(self.objects, self.report, places);
        }
        local_path::relocate_volumes(self.objects, self.report, places, adopts_volumes);
        local_path::check_provisioners(self.objects, self.report, places);
        if self.gives_way("traefik", traefik::reason_to_stay(self.objects)) {
            self.replace("Traefik", traefik::is_part);
            traefik::hand_over(self.objects, self.config, self.report);
        }
        if !self.config.has("disable", "servicelb") {
            self.load_balancer();
        }
        // The CRDs stay. Without the HelmChart, nothing installs this release of them again.
        self.objects.remove(|key, object| traefik::is_of_chart(key, object, &["gateway-api-crd"]));
        self.objects.remove(|key, object| {
            ["ccm", "rolebindings"].contains(&add_on_of(object))
                || OWN_KEYS.contains(&key)
                || key.starts_with("k3s.cattle.io/")
                || (key.starts_with("secrets/kube-system/") && key.ends_with(".node-password.k3s"))
        });
        let has_flannel = self.config.get("flannel-backend") != Some("none");
        self.objects.edit("minions/", |node| clean_node(node, has_flannel));
        let plans = self.objects.below("upgrade.cattle.io/plans/").map(full_name);
        self.report
            .differs_for("these upgrade Plans look for k3s; delete them, and use corten upgrade", plans);
    }

    /// Whether the built-in feature takes the place of this add-on.
    fn gives_way(&mut self, add_on: &str, reason_to_stay: Option<String>) -> bool {
        if self.config.has("disable", add_on) {
            return false;
        }
        let skipped = self.skipped.contains(add_on).then(|| "it has a .skip file".to_owned());
        let Some(reason) = skipped.or(reason_to_stay) else { return true };
        self.config.add("disable", add_on);
        self.report.differs(format!("{add_on} stays as it is, and is yours to upgrade: {reason}"));
        false
    }

    fn replace(&mut self, what: &str, is_part: impl Fn(&str, &Value) -> bool) {
        if self.objects.remove(is_part) > 0 {
            self.report.step(format!("remove {what}, which is built in"));
        }
    }

    /// A machine without internet has only the image that k3s has used.
    fn keep_helm_image(&mut self) {
        let jobs = self.objects.below("jobs/").filter(|job| name(job).starts_with("helm-install-"));
        let images = jobs.map(|job| text(&job["spec"]["template"]["spec"]["containers"][0]["image"]));
        let with_version = images.filter_map(|image| {
            let (_, tag) = image.split_once("/klipper-helm:v")?;
            Some((Vec::from_iter(tag.split(['.', '-']).map_while(|part| part.parse::<u32>().ok())), image))
        });
        // Earlier ones have no program named `helm`.
        if let Some((_, image)) = with_version.max().filter(|(version, _)| *version >= vec![0, 9]) {
            self.config.set_default("helm-job-image", image);
        }
    }

    fn dns(&mut self) {
        let custom =
            ConfigMap::read_exactly(&self.objects.get("configmaps/kube-system/coredns-custom").to_string());
        let domain = self.config.get("cluster-domain").unwrap_or("cluster.local");
        let warnings = custom
            .map(|map| CustomConfig::parse(&custom_files(&map), domain, &[]).warnings)
            .unwrap_or_default();
        if self.gives_way("coredns", warnings.first().map(|why| format!("coredns-custom needs it ({why})"))) {
            self.replace("CoreDNS", |_, object| add_on_of(object) == "coredns");
        }
    }

    /// The built-in load balancer leaves a Service alone that has another's finalizer or addresses.
    fn load_balancer(&mut self) {
        let namespace = self.config.get("servicelb-namespace").unwrap_or("kube-system");
        let (account, service_label) =
            (format!("serviceaccounts/{namespace}/svclb"), format!("{SERVICE_LB}svcname"));
        self.replace("ServiceLB", |key, object| key == account || !label(object, &service_label).is_empty());
        self.objects.edit("services/specs/", |service| {
            if service["spec"]["loadBalancerClass"].is_null() {
                remove_items(service, "/metadata/finalizers", |finalizer| {
                    *finalizer == "service.kubernetes.io/load-balancer-cleanup"
                        || text(finalizer).starts_with(SERVICE_LB)
                });
                remove_field(service, "/status/loadBalancer", "ingress");
            }
        });
        let is_chosen =
            |object: &&Value| fields(&object["metadata"]["labels"]).any(|(key, _)| key.contains(SERVICE_LB));
        let text = "LoadBalancer Services get the addresses of all nodes; ServiceLB's labels have no effect on these";
        self.report.differs_for(text, self.objects.below("minions/").filter(is_chosen).map(name));
    }
}

/// Nothing would remove k3s's finalizers, or keep its annotations true.
fn clean_node(node: &mut Value, has_flannel: bool) {
    let is_stale = |key: &str| {
        let prefixes =
            ["k3s.io/", "etcd.k3s.cattle.io/", "p2p.k3s.cattle.io/", "alpha.kubernetes.io/provided-node-ip"];
        prefixes.iter().any(|prefix| key.starts_with(prefix))
            || (has_flannel && key.starts_with("flannel.alpha.coreos.com/"))
    };
    if let Some(annotations) = node.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.retain(|key, _| !is_stale(key));
    }
    remove_items(node, "/metadata/finalizers", |finalizer| {
        ["wrangler.cattle.io/node", "wrangler.cattle.io/managed-etcd-controller"].contains(&text(finalizer))
    });
    remove_items(node, "/status/conditions", |condition| condition["type"] == "EtcdIsVoter");
    if items(&node["spec"]["taints"]).next().is_some()
        && text(&node["spec"]["providerID"]).starts_with("k3s://")
    {
        remove_items(node, "/spec/taints", |taint| {
            taint["key"] == "node.cloudprovider.kubernetes.io/uninitialized"
        });
    }
}
