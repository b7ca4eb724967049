//! The order of the output: `sortOptions`.

use ordered::StableSort;
use tree::Text;

use crate::Result;
use crate::fields::Fields;
use crate::resource::{Gvk, Resource};

const FIRST: [&str; 22] = [
    "Namespace",
    "ResourceQuota",
    "StorageClass",
    "CustomResourceDefinition",
    "ServiceAccount",
    "PodSecurityPolicy",
    "Role",
    "ClusterRole",
    "RoleBinding",
    "ClusterRoleBinding",
    "ConfigMap",
    "Secret",
    "Endpoints",
    "Service",
    "LimitRange",
    "PriorityClass",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "Deployment",
    "StatefulSet",
    "CronJob",
    "PodDisruptionBudget",
];
const LAST: [&str; 2] = ["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"];

#[derive(Clone, Debug)]
pub enum Order {
    Fifo,
    Legacy { first: Vec<Text>, last: Vec<Text> },
}

impl Default for Order {
    fn default() -> Order {
        Order::Legacy { first: FIRST.map(Text::new).into(), last: LAST.map(Text::new).into() }
    }
}

fn or<'a>(text: &'a str, placeholder: &'a str) -> &'a str {
    if text.is_empty() { placeholder } else { text }
}

impl Order {
    pub fn read(fields: &mut Fields) -> Result<Order> {
        let legacy = |lists: &mut Fields| {
            Ok(Order::Legacy { first: lists.texts("orderFirst")?, last: lists.texts("orderLast")? })
        };
        match (fields.text("order")?.as_str(), fields.object("legacySortOptions", legacy)?) {
            ("legacy", order) => Ok(order.unwrap_or_default()),
            ("fifo", None) => Ok(Order::Fifo),
            ("fifo", Some(_)) => fail!("legacySortOptions is set, but the order is fifo"),
            _ => fail!("order must be fifo or legacy"),
        }
    }

    pub fn key(&self, gvk: &Gvk) -> (isize, String) {
        let Order::Legacy { first, last } = self else { return Default::default() };
        let position =
            |kinds: &[Text]| kinds.iter().rposition(|kind| *kind == gvk.kind).map(usize::cast_signed);
        let early = || position(first).map(|at| at - first.len().cast_signed());
        let rank = position(last).map(|at| at + 1).or_else(early).unwrap_or(0);
        (rank, [or(&gvk.group, "~G"), or(&gvk.version, "~V"), or(&gvk.kind, "~K")].join("_"))
    }

    pub fn sort(&self, resources: &mut [Resource]) {
        if let Order::Legacy { .. } = self {
            resources.stable_sort_by_cached_key(|resource| {
                let (gvk, name) = (&resource.id.gvk, or(&resource.id.name, "~N"));
                let (rank, mut kind) = self.key(gvk);
                // Real Namespaces come before custom resources of that name.
                if gvk.kind == "Namespace" && gvk.group.is_empty() {
                    kind.clear();
                }
                (rank, kind, [or(resource.namespace(), "~X"), name].join("|"))
            });
        }
    }
}
