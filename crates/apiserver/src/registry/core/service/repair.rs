//! Reconciles Services and IPAddresses, like upstream's `ipallocator/controller/repairip.go`. The plan is
//! pure; [`run`] runs it after startup, and some time after each change.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use apimachinery::status::Status;
use etcd::{KeyRange, Store, Watch, WatchStream};
use futures::{FutureExt as _, stream::StreamExt as _};
use http::Method;
use jiff::{SignedDuration, Timestamp};
use ordered::CollectOrdered;
use tokio::sync::Notify;
use tree::{Value, json};

use super::{
    addresses::{self, MANAGED_BY},
    node_ports,
};
use crate::allocator::{Cidr, held_addresses};
use crate::request::UserInfo;
use crate::state::ApiServer;
use crate::{meta, storage};

/// Another server may create an IPAddress up to this long before its Service.
const GRACE: SignedDuration = SignedDuration::from_secs(60);
/// Changes are batched for this long before a repair (upstream's resync period).
const DELAY: Duration = Duration::from_secs(180);
const PATH: &str = "/apis/networking.k8s.io/v1/ipaddresses";

/// One repair step. `uid` identifies the IPAddress that was examined, since a new Service may own its
/// successor.
#[derive(Clone, Debug, PartialEq)]
pub enum Repair {
    Create(Value),
    /// The existing IPAddress is wrong, and is immutable.
    Recreate {
        desired: Value,
        uid: String,
    },
    Delete {
        name: String,
        uid: String,
    },
}

/// Plans the repairs. `stored` has all IPAddresses, and `ranges` the CIDRs of all ServiceCIDRs, ready or not.
pub fn plan(services: &[Value], stored: &[Value], ranges: &[Cidr], now: Timestamp) -> Vec<Repair> {
    let by_name: BTreeMap<&str, &Value> =
        stored.iter().map(|object| (meta::name(object), object)).collect_map();
    let by_key: BTreeMap<(&str, &str), &Value> = services
        .iter()
        .map(|service| ((meta::namespace(service), meta::name(service)), service))
        .collect_map();
    let mut repairs = Vec::new();
    for service in services {
        for address in held_addresses(service) {
            if !ranges.iter().any(|cidr| cidr.contains(&address)) {
                tracing::warn!(
                    service = meta::name(service), namespace = meta::namespace(service), %address,
                    "the cluster IP is not in any ServiceCIDR; recreate the Service"
                );
                continue;
            }
            let desired = addresses::object(&address, meta::namespace(service), meta::name(service));
            let Some(found) = by_name.get(address.to_string().as_str()) else {
                repairs.push(Repair::Create(desired));
                continue;
            };
            let parent = &found["spec"]["parentRef"];
            let key = |value: &'_ Value| value.as_str().unwrap_or_default().to_owned();
            let (namespace, name) = (key(&parent["namespace"]), key(&parent["name"]));
            if is_of_service(found) && (namespace.as_str(), name.as_str()) != key_of(service) {
                // Two Services with one address: one of them keeps it.
                let other = by_key.get(&(namespace.as_str(), name.as_str()));
                if other.is_some_and(|other| held_addresses(other).contains(&address)) {
                    tracing::warn!(
                        service = meta::name(service), namespace = meta::namespace(service), %address,
                        "the cluster IP is allocated to another Service; recreate this Service"
                    );
                    continue;
                }
            } else if is_of_service(found) && is_labelled(found, &address) {
                continue;
            }
            repairs.push(Repair::Recreate { desired, uid: meta::text(found, "uid").to_owned() });
        }
    }
    let recreated = repairs.iter().filter_map(|repair| match repair {
        Repair::Recreate { desired, .. } => Some(meta::name(desired).to_owned()),
        _ => None,
    });
    let recreated: BTreeSet<String> = recreated.collect_set();
    for object in stored.iter().filter(|object| is_managed(object)) {
        let parent = &object["spec"]["parentRef"];
        let text = |key: &str| parent[key].as_str().unwrap_or_default();
        let service = by_key.get(&(text("namespace"), text("name")));
        let held = service.is_some_and(|service| {
            held_addresses(service).iter().any(|address| address.to_string() == meta::name(object))
        });
        let desired = recreated.contains(meta::name(object));
        if !desired && (!is_of_service(object) || !held && is_old(object, now)) {
            repairs.push(Repair::Delete {
                name: meta::name(object).to_owned(),
                uid: meta::text(object, "uid").to_owned(),
            });
        }
    }
    repairs
}

fn is_old(object: &Value, now: Timestamp) -> bool {
    let made = apimachinery::time::timestamp(meta::text(object, "creationTimestamp"));
    made.is_some_and(|made| now.duration_since(made) > GRACE)
}

fn key_of(service: &Value) -> (&str, &str) {
    (meta::namespace(service), meta::name(service))
}

fn is_of_service(object: &Value) -> bool {
    let parent = &object["spec"]["parentRef"];
    parent["group"].as_str().unwrap_or_default().is_empty() && parent["resource"] == "services"
}

fn is_managed(object: &Value) -> bool {
    object["metadata"]["labels"]["ipaddress.kubernetes.io/managed-by"] == MANAGED_BY
}

fn is_labelled(object: &Value, address: &IpAddr) -> bool {
    let desired = addresses::labels(address);
    desired.as_object().is_some_and(|labels| {
        labels.iter().all(|(key, value)| object["metadata"]["labels"].get(key) == Some(value))
    })
}

/// Runs one repair. Returns whether every IPAddress was old enough to be judged.
///
/// # Errors
/// The first failed write, other than one that lost a race.
pub async fn repair_once(server: &Arc<ApiServer>) -> Result<bool, Status> {
    let Some((resource, cidrs)) = addresses::resources() else { return Ok(true) };
    let Some(services) = api::resource("", "v1", "services") else { return Ok(true) };
    let storage = &server.storage;
    let era = storage.era();
    let (ports, stored) = (node_ports::listed(server)?, storage.read_all(resource, ""));
    let services = storage.read_all(services, "");
    let mut ranges = server.settings.service_cidrs.clone();
    ranges.extend(
        storage.cached_all(cidrs, "").iter().flat_map(|object| addresses::cidrs(object).collect::<Vec<_>>()),
    );
    // The allocations of a Service that cannot be decrypted would appear leaked.
    storage.check_rules_readable(era)?;
    let now = server.clock.now();
    let repairs = plan(&services, &stored, &ranges, now);
    node_ports::repair(server, ports, &services).await?;
    let mut done =
        futures::stream::iter(repairs).map(|repair| apply_repair(server, repair)).buffer_unordered(64);
    while let Some(result) = done.next().await {
        result?;
    }
    addresses::with_stored_allocations(server, |known| server.allocators.settle(known));
    Ok(stored.iter().all(|object| is_old(object, now)))
}

async fn apply_repair(server: &Arc<ApiServer>, repair: Repair) -> Result<(), Status> {
    let call = |method, path: String, body: Option<Value>| async move {
        match server.call(UserInfo::loopback(), method, &path, body.as_ref()).await {
            Err(status) if !(status.is_already_exists() || status.is_not_found() || status.is_conflict()) => {
                Err(status)
            }
            _ => Ok(()),
        }
    };
    let only = |uid: String| Some(json!({"preconditions": {"uid": uid}}));
    match repair {
        Repair::Create(object) => call(Method::POST, PATH.into(), Some(object)).await,
        Repair::Delete { name, uid } => {
            tracing::warn!(name, "deleting an IPAddress that belongs to no Service");
            call(Method::DELETE, format!("{PATH}/{name}"), only(uid)).await
        }
        Repair::Recreate { desired: object, uid } => {
            call(Method::DELETE, format!("{PATH}/{}", meta::name(&object)), only(uid)).await?;
            call(Method::POST, PATH.into(), Some(object)).await
        }
    }
}

/// Repairs after changes, until the server stops.
pub async fn run(server: Arc<ApiServer>) {
    let ranges: Vec<KeyRange> = [("", "services"), (addresses::GROUP, "ipaddresses")]
        .into_iter()
        .filter_map(|(group, plural)| storage::range(api::resource(group, "v1", plural)?, "", None).ok())
        .collect();
    let turns =
        in_turns(server.storage.store(), &ranges, &server.allocators.left_over, || repair_once(&server));
    server.shutdown.run_until_cancelled(turns).await;
}

/// Runs `repair` with a delay after startup, a change in `ranges` or an incomplete repair, and immediately
/// when `at_once` is notified.
async fn in_turns<F>(store: &Store, ranges: &[KeyRange], at_once: &Notify, repair: impl Fn() -> F)
where
    F: Future<Output = Result<bool, Status>>,
{
    let (mut watches, mut is_whole) = (watch(store, ranges), false);
    loop {
        let changed = futures::future::select_all(watches.iter_mut().map(|watch| watch.next().boxed()));
        let waited = async {
            if is_whole {
                changed.await;
            }
            tokio::time::sleep(DELAY).await;
        };
        tokio::select! {
            biased;
            () = at_once.notified() => {}
            () = waited => {}
        }
        // Watch before the repair reads, so that changes during it trigger the next one.
        watches = watch(store, ranges);
        let done = repair().await;
        is_whole = done == Ok(true);
        if let Err(status) = done {
            tracing::warn!(error = %status, "failed to repair the IP and node port allocations of Services");
        }
    }
}

fn watch(store: &Store, ranges: &[KeyRange]) -> Vec<WatchStream> {
    let from = store.revision() + 1;
    ranges.iter().map(|range| store.watch(Watch::new(range.clone()).start_revision(from))).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use etcd::{Put, disk::SimDisk};

    use super::*;

    const NOW: &str = "2026-01-01T01:00:00Z";

    fn service(name: &str, addresses: &[&str]) -> Value {
        json!({"metadata": {"name": name, "namespace": "n"},
            "spec": {"type": "ClusterIP", "clusterIPs": addresses}})
    }

    fn address(ip: &str, service: &str) -> Value {
        let mut object = addresses::object(&ip.parse().unwrap(), "n", service);
        object["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        object
    }

    fn check(services: &[Value], stored: &[Value], expect: &[&str]) {
        let ranges = ["10.0.0.0/24".parse().unwrap(), "fd00::/112".parse().unwrap()];
        let messages: Vec<String> = plan(services, stored, &ranges, NOW.parse().unwrap())
            .into_iter()
            .map(|repair| match repair {
                Repair::Create(o) => format!("create {} {}", meta::name(&o), o["spec"]["parentRef"]["name"]),
                Repair::Recreate { desired: o, .. } => {
                    format!("recreate {} {}", meta::name(&o), o["spec"]["parentRef"]["name"])
                }
                Repair::Delete { name, .. } => format!("delete {name}"),
            })
            .collect();
        assert_eq!(messages, expect);
    }

    #[tokio::test(start_paused = true)]
    async fn another_repair_follows_one_that_failed_or_met_a_change() {
        let failed = Err(Status::internal("the store is full"));
        for (ends, changes, expect) in
            [(&Ok(true), false, 1), (&failed, false, 2), (&Ok(false), false, 2), (&Ok(true), true, 2)]
        {
            let (store, writer) = Store::open(etcd::Config::default(), Arc::new(SimDisk::seeded(1))).unwrap();
            let (ranges, at_once, count) = ([KeyRange::key("k")], Notify::new(), Cell::new(0));
            let repair = || {
                let (store, first) = (store.clone(), count.replace(count.get() + 1) == 0);
                async move {
                    if first && changes {
                        store.put(Put::new("k", "v")).await.unwrap();
                    }
                    if first { ends.clone() } else { Ok(true) }
                }
            };
            at_once.notify_one();
            let both = futures::future::join(writer.drive(), in_turns(&store, &ranges, &at_once, repair));
            assert!(tokio::time::timeout(DELAY * 10, both).await.is_err());
            assert_eq!(count.get(), expect, "{ends:?} {changes}");
        }
    }

    #[test]
    fn only_what_was_judged_is_deleted() {
        let mut left = address("10.0.0.1", "gone");
        left["metadata"]["uid"] = json!("u");
        let (stored, ranges) = ([left], ["10.0.0.0/24".parse::<Cidr>().unwrap()]);
        let repairs = |services: &[Value]| plan(services, &stored, &ranges, NOW.parse().unwrap());
        assert_eq!(repairs(&[]), [Repair::Delete { name: "10.0.0.1".into(), uid: "u".into() }]);
        let anew = repairs(&[service("a", &["10.0.0.1"])]);
        assert!(matches!(&anew[..], [Repair::Recreate { uid, .. }] if uid == "u"), "{anew:?}");
    }

    #[test]
    fn plans() {
        let a = service("a", &["10.0.0.1", "fd00::1"]);
        let both = [address("10.0.0.1", "a"), address("fd00::1", "a")];
        check(std::slice::from_ref(&a), &both, &[]);
        check(std::slice::from_ref(&a), &both[..1], &["create fd00::1 \"a\""]);
        // Headless Services, and those with no IP or one outside every range, need no IPAddress.
        check(&[service("h", &["None"]), service("o", &["192.168.0.1"])], &[], &[]);
        check(
            &[json!({"metadata": {}, "spec": {"type": "ExternalName", "clusterIP": "10.0.0.1"}})],
            &[],
            &[],
        );
        // An IPAddress is recreated if its parent is not a Service or is gone, or if it lacks our labels.
        let one = service("a", &["10.0.0.1"]);
        let mut gateway = address("10.0.0.1", "a");
        gateway["spec"]["parentRef"]["resource"] = json!("gateways");
        let mut bare = address("10.0.0.1", "a");
        bare["metadata"]["labels"] = json!({});
        for stored in [gateway.clone(), address("10.0.0.1", "gone"), bare] {
            check(std::slice::from_ref(&one), &[stored], &["recreate 10.0.0.1 \"a\""]);
        }
        // Of two Services with one address the one that the IPAddress names keeps it.
        check(&[one.clone(), service("b", &["10.0.0.1"])], &[address("10.0.0.1", "b")], &[]);
        // Leftovers: managed by another controller, new, old, and after an IP change.
        let mut other = address("10.0.0.9", "gone");
        other["metadata"]["labels"] = json!({"ipaddress.kubernetes.io/managed-by": "me"});
        let mut young = address("10.0.0.8", "gone");
        young["metadata"]["creationTimestamp"] = json!("2026-01-01T00:59:30Z");
        let stored = [other, young, address("10.0.0.7", "gone"), address("10.0.0.6", "h"), gateway];
        check(
            &[service("h", &["None"])],
            &stored,
            &["delete 10.0.0.7", "delete 10.0.0.6", "delete 10.0.0.1"],
        );
    }
}
