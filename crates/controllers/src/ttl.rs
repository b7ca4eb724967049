//! The TTL controller. It annotates nodes with how long their kubelets may cache Secrets and ConfigMaps. The
//! time grows with the number of nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use api::core::v1::Node;
use client::{Event, Key, Patch, WorkQueue, key_of};
use tree::json;

use crate::context::Context;
use crate::error::ErrorContext;

const WORKERS: usize = 5;
const ANNOTATION: &str = "node.alpha.kubernetes.io/ttl";

/// The minimum and maximum node count of each step, and its TTL in seconds. The steps overlap, so that adding
/// or removing one node does not keep rewriting all the others.
const STEPS: [(usize, usize, u32); 5] =
    [(0, 100, 0), (90, 500, 15), (450, 1000, 30), (900, 2000, 60), (1800, usize::MAX, 300)];

pub(crate) fn start(context: &Context) {
    let nodes = crate::nodes::informer(&context.informers);
    let queue: WorkQueue<Key> = WorkQueue::new();
    let step = Arc::new(AtomicUsize::new(0));
    let (into, now, mut count) = (queue.clone(), step.clone(), 0usize);
    nodes.add_handler(move |event| {
        match event {
            Event::Added(_) => count += 1,
            Event::Deleted(_) => count = count.saturating_sub(1),
            Event::Updated { .. } => {}
        }
        now.store(next(now.load(Ordering::Relaxed), count), Ordering::Relaxed);
        // Every node is updated every few seconds, so each gets a new TTL soon.
        if !matches!(event, Event::Deleted(_)) {
            into.add(key_of(&**event.object()));
        }
    });
    let (client, store) = (context.client.clone(), nodes.store().clone());
    context.work("ttlcontroller", &queue, WORKERS, move |key| {
        let (client, node, seconds) =
            (client.clone(), store.get_key(&key), STEPS[step.load(Ordering::Relaxed)].2);
        async move {
            let Some(node) = node.filter(|node| !has_ttl(node, seconds)) else { return Ok(()) };
            let change = json!({"metadata": {"annotations": {ANNOTATION: seconds.to_string()}}});
            let name = node.metadata.name.as_deref().unwrap_or_default();
            match client.patch_without_response::<Node>("", name, &Patch::Strategic(change), "").await {
                Err(error) if error.is_not_found() => Ok(()),
                result => result.doing(|| format!("annotating node {name}")),
            }
        }
    });
}

/// The step for a number of nodes, coming from another step.
fn next(mut step: usize, nodes: usize) -> usize {
    while nodes > STEPS[step].1 {
        step += 1;
    }
    while nodes < STEPS[step].0 {
        step -= 1;
    }
    step
}

fn has_ttl(node: &Node, seconds: u32) -> bool {
    let value = node.metadata.annotations.as_ref().and_then(|annotations| annotations.get(ANNOTATION));
    value.and_then(|value| value.parse().ok()) == Some(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `TestDesiredTTL`
    #[test]
    fn steps() {
        let check = |step: usize, nodes: usize, seconds: u32| {
            assert_eq!(STEPS[next(step, nodes)].2, seconds, "{step} {nodes}");
        };
        check(0, 1, 0);
        check(0, 100, 0);
        check(0, 101, 15);
        check(1, 90, 15);
        check(1, 89, 0);
        check(1, 500, 15);
        check(1, 501, 30);
        check(2, 449, 15);
        check(3, 900, 60);
        check(3, 2001, 300);
        check(4, 1799, 60);
    }

    #[test]
    fn annotations() {
        let check = |value: &str, expect: bool| {
            let mut node = Node::default();
            node.metadata.annotations = Some([(ANNOTATION.to_owned(), value.to_owned())].into());
            assert_eq!(has_ttl(&node, 15), expect, "{value}");
        };
        check("15", true);
        check("0", false);
        check("x", false);
        assert!(!has_ttl(&Node::default(), 0));
    }
}
