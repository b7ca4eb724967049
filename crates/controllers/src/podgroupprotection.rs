//! The PodGroup protection controller, which keeps a deleted PodGroup until its pods have terminated.

use client::{Event, Key, WorkQueue, key_of};

use crate::cached_pod::Pod;
use crate::context::{Context, sibling};
use crate::pods;
use crate::volume::protection::{Guard, guard, write};
use crate::workloads::PodGroup;

const FINALIZER: &str = "scheduling.k8s.io/podgroup-protection";
/// The index of the pods that have not terminated, by the key of their group.
const ACTIVE_BY_GROUP: &str = "active by pod group";

pub(crate) fn start(context: &Context) {
    let (groups, all_pods) = (context.informers.get::<PodGroup>(), context.informers.get::<Pod>());
    all_pods.store().add_index(ACTIVE_BY_GROUP, |pod| {
        group_of(pod).filter(|_| !pods::is_terminal(pod)).iter().map(Key::to_string).collect()
    });
    let queue = WorkQueue::new();
    let to = queue.clone();
    groups.add_handler(move |event| {
        if guard(&event.object().metadata, FINALIZER) == Guard::Deleting {
            to.add(key_of(&**event.object()));
        }
    });
    let to = queue.clone();
    all_pods.add_handler(move |event| {
        if (matches!(event, Event::Deleted(_)) || pods::is_terminal(event.object()))
            && let Some(group) = group_of(event.object())
        {
            to.add(group);
        }
    });
    let (client, groups, all_pods) =
        (context.client.clone(), groups.store().clone(), all_pods.store().clone());
    context.work("podgroupprotection", &queue, 1, move |key: Key| {
        let is_unused = all_pods.count_by_index(ACTIVE_BY_GROUP, &key.to_string()) == 0;
        let (client, group) = (client.clone(), groups.get_key(&key));
        async move {
            match group.filter(|group| is_unused && guard(&group.metadata, FINALIZER) == Guard::Deleting) {
                Some(group) => write(&client, &*group, FINALIZER, false).await,
                None => Ok(()),
            }
        }
    });
}

fn group_of(pod: &Pod) -> Option<Key> {
    let name = pod.spec.as_ref()?.scheduling_group.as_ref()?.pod_group_name.as_ref()?;
    Some(sibling(&pod.metadata, name))
}
