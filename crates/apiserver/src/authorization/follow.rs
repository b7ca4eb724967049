//! Keeps what authorizers know level with the store, by watch. Nothing runs on its own: a decision first takes
//! in what has been written since the last one.

use std::sync::{Mutex, PoisonError};

use apimachinery::schema::Resource;
use etcd::{EventKind, KeyRange, Range, Store, Watch, WatchStream};
use tree::Value;

use super::{Authorizer, Mode};
use crate::storage::{self, Seen};

const RBAC: [&str; 4] = ["clusterroles", "clusterrolebindings", "roles", "rolebindings"];
const NODE: [(&str, &str, &str); 5] = [
    ("", "v1", "pods"),
    ("", "v1", "persistentvolumes"),
    ("storage.k8s.io", "v1", "volumeattachments"),
    ("resource.k8s.io", "v1", "resourceslices"),
    ("certificates.k8s.io", "v1beta1", "podcertificaterequests"),
];

/// The sets of resources that are followed: roles for everybody, the rest only when a kubelet asks.
pub struct Followed {
    store: Store,
    rbac: Set,
    node: Set,
}

impl Followed {
    pub fn new(store: &Store, modes: &[Mode]) -> Self {
        let find = |(group, version, plural)| api::resource(group, version, plural);
        let rbac = RBAC.iter().filter_map(|plural| find((super::rbac::GROUP, "v1", plural)));
        let node = NODE.into_iter().filter_map(find);
        Self {
            store: store.clone(),
            rbac: Set::new(if modes.contains(&Mode::Rbac) { rbac.collect() } else { Vec::new() }),
            node: Set::new(if modes.contains(&Mode::Node) { node.collect() } else { Vec::new() }),
        }
    }

    /// Takes in everything that has been answered, roles always, the rest if `node`.
    pub fn catch_up(&self, node: bool, authorizer: &Authorizer) {
        self.rbac.catch_up(
            &self.store,
            || authorizer.rbac.clear(),
            |r, ns, name, object| {
                authorizer.rbac.observe(&r.plural, ns, name, object);
            },
        );
        if node {
            self.node.catch_up(
                &self.store,
                || authorizer.node.clear(),
                |r, ns, name, object| {
                    authorizer.node.observe(&r.plural, ns, name, object);
                },
            );
        }
    }
}

/// Resources that are known together: all of them level with the store, or none.
pub(crate) struct Set {
    resources: Vec<&'static Resource>,
    seen: Seen,
    /// One for each resource; none before the first load and after one broke.
    streams: Mutex<Vec<WatchStream>>,
}

impl Set {
    pub(crate) fn new(resources: Vec<&'static Resource>) -> Self {
        Self { resources, seen: Seen::default(), streams: Mutex::default() }
    }

    pub(crate) fn catch_up(
        &self,
        store: &Store,
        clear: impl Fn(),
        observe: impl Fn(&Resource, &str, &str, Option<&Value>),
    ) {
        let Some(now) = self.seen.behind(store).filter(|_| !self.resources.is_empty()) else { return };
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        let level = self.seen.leads_to(now)
            && self.resources.len() == streams.len()
            && self.resources.iter().zip(streams.iter_mut()).all(|(r, stream)| drain(r, stream, &observe));
        if !level {
            // The first time, or a stream fell behind the compaction: from the beginning.
            streams.clear();
            clear();
            for resource in &self.resources {
                match load(store, resource, &observe) {
                    Some(stream) => streams.push(stream),
                    // The store stops. What is not known is not allowed.
                    None => return clear(),
                }
            }
        }
        self.seen.reach(now);
    }
}

/// Takes in what has come; false when the stream has broken.
fn drain(
    resource: &Resource,
    stream: &mut WatchStream,
    observe: &impl Fn(&Resource, &str, &str, Option<&Value>),
) -> bool {
    while let Some(next) = stream.next_published() {
        let Ok(batch) = next else { return false };
        for event in &batch.events {
            let value = (event.kind == EventKind::Put).then_some(event.kv.value.as_ref());
            tell(resource, &event.kv.key, value, observe);
        }
    }
    true
}

/// Reads every object and gives a stream of what comes after.
fn load(
    store: &Store,
    resource: &Resource,
    observe: &impl Fn(&Resource, &str, &str, Option<&Value>),
) -> Option<WatchStream> {
    let prefix = storage::prefix(resource, "").ok()?;
    let found = store.range(&Range::prefix(prefix.clone())).ok()?;
    for kv in &found.kvs {
        tell(resource, &kv.key, Some(&kv.value), observe);
    }
    Some(store.watch(Watch::new(KeyRange::prefix(prefix)).start_revision(found.revision + 1)))
}

fn tell(
    resource: &Resource,
    key: &[u8],
    value: Option<&[u8]>,
    observe: &impl Fn(&Resource, &str, &str, Option<&Value>),
) {
    let key = String::from_utf8_lossy(key);
    let mut parts = key.rsplit('/');
    let name = parts.next().unwrap_or_default();
    let namespace = if resource.namespaced { parts.next().unwrap_or_default() } else { "" };
    let object = match value.map(|v| storage::decode(resource, v)) {
        None => None,
        Some(Ok(object)) => Some(object),
        Some(Err(error)) => {
            tracing::error!(%key, %error, "an object for authorization is unreadable and counts as absent");
            None
        }
    };
    observe(resource, namespace, name, object.as_ref());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use etcd::{Put, disk::SimDisk};

    use super::*;

    /// Between a state that can be read and its events there is a moment, and here somebody always looks in it.
    #[test]
    fn nothing_is_missed() {
        let resource = api::resource("", "v1", "configmaps").unwrap();
        let disk = Arc::new(SimDisk::seeded(1));
        let (store, writer) = Store::open(etcd::Config::default(), disk).unwrap();
        let (set, seen) = (Set::new(vec![resource]), Mutex::new(BTreeSet::new()));
        let look = || {
            let note = |_: &Resource, _: &str, name: &str, _: Option<&Value>| {
                seen.lock().unwrap().insert(name.to_owned());
            };
            set.catch_up(&store, || (), note);
        };
        let done = AtomicBool::new(false);
        std::thread::scope(|threads| {
            threads.spawn(|| writer.run(|| Duration::ZERO));
            threads.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    look();
                }
            });
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let missed = (0..3000).find(|number| {
                let key = format!("/registry/configmaps/default/{number}");
                runtime.block_on(store.put(Put::new(key, "k8s\0"))).unwrap();
                look();
                !seen.lock().unwrap().contains(&number.to_string())
            });
            done.store(true, Ordering::Relaxed);
            store.stop();
            assert_eq!(missed, None);
        });
    }
}
