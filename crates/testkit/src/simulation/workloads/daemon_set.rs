//! The DaemonSet workload: one pod on every node, never two.

use api::apps::v1::DaemonSet;
use api::core::v1::{Node, Pod};
use client::Key;
use jiff::Timestamp;
use tree::json;

use super::{CheckContext, MAIN_NAMESPACE, UserRequest, Workload, create, delete, patch, template, version};
use crate::simulation::random::Random;
use crate::simulation::state::{Change, State, controller, is_active, node_of, uid};

pub struct DaemonSets;

const NAME: &str = "agent";
/// The keys of the template generation on a DaemonSet, and on its pods.
const GENERATION: &str = "deprecated.daemonset.template.generation";
const POD_GENERATION: &str = "pod-template-generation";

/// The node that a pod is for, bound or not.
fn target(pod: &Pod) -> &str {
    if !node_of(pod).is_empty() {
        return node_of(pod);
    }
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()?.node_affinity.as_ref());
    let required =
        affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    let terms = required.into_iter().flat_map(|required| &required.node_selector_terms);
    let mut fields = terms.flat_map(|term| term.match_fields.iter().flatten());
    fields.find_map(|field| field.values.as_ref()?.first()).map_or("", String::as_str)
}

impl Workload for DaemonSets {
    fn controller(&self) -> &'static str {
        "daemonset-controller"
    }

    fn user_request(&mut self, random: &Random, state: &State) -> Option<UserRequest> {
        // The pods request no resources, so that a full node can take them.
        let mut template = template(NAME, random);
        template["spec"]["containers"][0]["resources"] = json!({});
        if state.get::<DaemonSet>(&Key::new(MAIN_NAMESPACE, NAME)).is_none() {
            let selector = json!({"matchLabels": {"app": NAME}});
            let spec = json!({"selector": selector, "template": template});
            return Some(create::<DaemonSet>(
                MAIN_NAMESPACE,
                json!({"metadata": {"name": NAME}, "spec": spec}),
            ));
        }
        if random.chance(250) {
            return Some(delete::<DaemonSet>(MAIN_NAMESPACE, NAME, random));
        }
        Some(patch::<DaemonSet>(MAIN_NAMESPACE, NAME, json!({"spec": {"template": template}})))
    }

    fn check(&mut self, change: &Change, context: &CheckContext<'_>) -> Result<(), String> {
        let Some((None, Some(pod))) = change.of::<Pod>() else { return Ok(()) };
        let Some(owner) = controller(&pod.metadata).filter(|owner| owner.kind == "DaemonSet") else {
            return Ok(());
        };
        let node = target(pod);
        let there = context.state.pods_of(&owner.uid).filter(|pod| is_active(pod) && target(pod) == node);
        let (unheard, reported): (Vec<&Pod>, Vec<&Pod>) =
            there.partition(|pod| context.request_log.is_create_response_lost(uid(&pod.metadata)));
        // A create whose response was lost lowers the expectations twice: as failed, and again when it is
        // observed. The controller then stops waiting for another pod, and creates that one again, as
        // upstream does.
        let unreported = context
            .state
            .pods_of(&owner.uid)
            .filter(|pod| context.request_log.is_create_response_lost(uid(&pod.metadata)))
            .count();
        if reported.len() > 1 + unreported {
            return Err(format!(
                "{} is pod number {} of DaemonSet {} for {node}",
                change.key,
                reported.len() + unheard.len(),
                owner.name
            ));
        }
        Ok(())
    }

    fn divergence(&self, state: &State, _now: Timestamp) -> Option<String> {
        let mut nodes: Vec<&str> =
            state.all::<Node>().filter_map(|node| node.metadata.name.as_deref()).collect();
        nodes.sort_unstable();
        state.all::<DaemonSet>().find_map(|set| {
            let template = set.spec.template.metadata.as_ref();
            let newest = template.and_then(|meta| meta.annotations.as_ref()?.get("version"));
            // Pods left by an earlier DaemonSet of this name count as current if they have the same template
            // generation.
            let generation = set.metadata.annotations.as_ref().and_then(|all| all.get(GENERATION));
            let inherited = |pod: &Pod| {
                let own = pod.metadata.labels.as_ref().and_then(|labels| labels.get(POD_GENERATION));
                own.is_some() && own == generation
            };
            let pods = state.pods_of(uid(&set.metadata)).filter(|pod| is_active(pod));
            let new =
                pods.filter(|pod| newest.is_some_and(|newest| newest == version(pod)) || inherited(pod));
            let mut have: Vec<&str> = new.map(node_of).collect();
            have.sort_unstable();
            let status = set.status.clone().unwrap_or_default();
            let reported = [status.desired_number_scheduled, status.number_ready];
            let reported = reported.map(|number| usize::try_from(number).unwrap_or_default());
            (have != nodes || reported != [nodes.len(); 2])
                .then(|| format!("DaemonSet {NAME} is on {have:?} of {nodes:?} and reports {reported:?}"))
        })
    }
}
