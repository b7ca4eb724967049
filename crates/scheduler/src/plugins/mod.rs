//! One file per plugin, named as upstream names it.

mod allocation;
pub(crate) mod budgets;
mod claims;
mod default_binder;
pub(crate) mod default_preemption;
mod deferred_pod_scheduling;
mod dry_run_cache;
pub(crate) mod dynamic_resources;
mod image_locality;
pub(crate) mod inter_pod_affinity;
pub(crate) mod node_affinity;
mod node_declared_features;
mod node_name;
mod node_ports;
mod node_resources_balanced_allocation;
mod node_resources_fit;
mod node_unschedulable;
mod node_volume_limits;
mod plans;
mod pod_topology_spread;
mod priority_sort;
mod scheduling_gates;
mod shape;
mod taint_toleration;
#[cfg(test)]
mod test;
pub(crate) mod victims;
mod volume_binding;
mod volume_restrictions;
mod volume_zone;

use std::sync::Arc;

use serde::de::DeserializeOwned;
use tree::Value;

use crate::framework::{EnabledPlugin, Handle, Plugin};

/// The limit for each of a pod's affinity terms, spread constraints and resource claims. Validation has no
/// limit, and scheduling takes quadratic time and memory, or linear stack, in their number.
const MAX_TERMS: usize = 256;

/// # Errors
/// The pod has too many of `what` to be scheduled.
fn few_enough(count: usize, what: &str) -> Result<(), String> {
    if count > MAX_TERMS { Err(format!("the pod has more than {MAX_TERMS} {what}")) } else { Ok(()) }
}

/// Creates a plugin from its arguments in the configuration file. `null` selects the defaults.
pub type Build = fn(&Handle, &Value) -> Result<Arc<dyn Plugin>, serde_json::Error>;

/// The plugins that are on by default, in upstream's order, each with its weight.
pub const DEFAULT: &[(&str, i64, Build)] = &[
    ("SchedulingGates", 0, |_, _| Ok(Arc::new(scheduling_gates::SchedulingGates))),
    ("PrioritySort", 0, |_, _| Ok(Arc::new(priority_sort::PrioritySort))),
    ("NodeName", 0, |_, _| Ok(Arc::new(node_name::NodeName))),
    ("NodeUnschedulable", 0, |_, _| Ok(Arc::new(node_unschedulable::NodeUnschedulable))),
    ("TaintToleration", 3, |_, _| Ok(Arc::new(taint_toleration::TaintToleration))),
    ("NodeAffinity", 2, |_, args| with_args::<node_affinity::NodeAffinity>(args)),
    ("NodePorts", 0, |_, _| Ok(Arc::new(node_ports::NodePorts))),
    ("NodeResourcesFit", 1, |handle, args| {
        Ok(Arc::new(node_resources_fit::NodeResourcesFit::new(handle, args)?))
    }),
    ("VolumeRestrictions", 0, |handle, _| Ok(Arc::new(volume_restrictions::VolumeRestrictions::new(handle)))),
    ("NodeVolumeLimits", 0, |handle, _| Ok(Arc::new(node_volume_limits::NodeVolumeLimits::new(handle)))),
    ("VolumeBinding", 0, |handle, args| Ok(Arc::new(volume_binding::VolumeBinding::new(handle, args)?))),
    ("VolumeZone", 0, |handle, _| Ok(Arc::new(volume_zone::VolumeZone::new(handle)))),
    ("PodTopologySpread", 2, |handle, args| {
        Ok(Arc::new(pod_topology_spread::PodTopologySpread::new(handle, args)?))
    }),
    ("InterPodAffinity", 2, |handle, args| {
        Ok(Arc::new(inter_pod_affinity::InterPodAffinity::new(handle, args)?))
    }),
    ("DynamicResources", 2, |handle, args| {
        Ok(Arc::new(dynamic_resources::DynamicResources::new(handle, args)?))
    }),
    ("DefaultPreemption", 0, |handle, args| {
        Ok(Arc::new(default_preemption::DefaultPreemption::new(handle, args)?))
    }),
    ("NodeResourcesBalancedAllocation", 1, |handle, args| {
        Ok(Arc::new(node_resources_balanced_allocation::NodeResourcesBalancedAllocation::new(handle, args)?))
    }),
    ("ImageLocality", 1, |_, _| Ok(Arc::new(image_locality::ImageLocality))),
    ("DefaultBinder", 0, |handle, _| {
        Ok(Arc::new(default_binder::DefaultBinder { client: handle.client.clone() }))
    }),
    ("NodeDeclaredFeatures", 0, |_, _| Ok(Arc::new(node_declared_features::NodeDeclaredFeatures))),
];

/// The plugins that a configuration may name under `podGroupPostFilter`.
pub(crate) const POD_GROUP_POST_FILTERS: [&str; 2] = ["DefaultPreemption", "DynamicResources"];

/// How to create the plugin of this name, which need not be on by default.
pub(crate) fn builder(name: &str) -> Option<Build> {
    if name == deferred_pod_scheduling::NAME {
        return Some(|_, _| Ok(Arc::new(deferred_pod_scheduling::DeferredPodScheduling)));
    }
    DEFAULT.iter().find(|(known, ..)| *known == name).map(|(_, _, build)| *build)
}

fn with_args<P: Plugin + Default + DeserializeOwned + 'static>(
    args: &Value,
) -> Result<Arc<dyn Plugin>, serde_json::Error> {
    let plugin = if args.is_null() { P::default() } else { P::deserialize(args)? };
    Ok(Arc::new(plugin))
}

/// [`DEFAULT`] with default arguments.
pub fn default_plugins(handle: &Handle) -> Result<Vec<EnabledPlugin>, serde_json::Error> {
    let build = |(_, weight, build): &(&str, i64, Build)| {
        Ok(EnabledPlugin { plugin: build(handle, &Value::Null)?, weight: *weight })
    };
    DEFAULT.iter().map(build).collect()
}
