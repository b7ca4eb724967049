//! Clients that write and read one object through all servers, and the check that what they saw is linearizable.
//!
//! Each write has a unique value, and each response names a resource version. That gives the order of the
//! writes, so the check needs no search.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use client::{Access, Client, Gvr, HttpTransport, Patch};
use tree::{Value, json};

pub const OBJECT: &str = "register";
const TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(40);

/// A request that has succeeded.
#[derive(Debug)]
pub struct Operation {
    begin: Instant,
    end: Instant,
    is_write: bool,
    version: u64,
    /// Each writer's key, and the number of its newest write.
    data: BTreeMap<String, u64>,
}

pub struct Clients {
    threads: Vec<JoinHandle<Vec<Operation>>>,
    stop: Arc<AtomicBool>,
    /// For each server, how many writes it has acknowledged.
    pub writes: Vec<Arc<AtomicUsize>>,
}

impl Clients {
    /// One client per address. It keeps trying while its server is down, or does not exist yet.
    pub fn start(kubeconfig: &Path, addresses: &[&str]) -> Clients {
        let stop = Arc::<AtomicBool>::default();
        let writes: Vec<Arc<AtomicUsize>> = addresses.iter().map(|_| Arc::default()).collect();
        let start = |(address, writes): (&&str, &Arc<AtomicUsize>)| {
            let access = Access {
                server: format!("https://{address}:6443"),
                ..Access::from_kubeconfig(kubeconfig, None).unwrap()
            };
            let (key, stop, writes) = (format!("via-{address}"), stop.clone(), writes.clone());
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            std::thread::spawn(move || runtime.block_on(run(access, &key, &stop, &writes)))
        };
        Clients { threads: addresses.iter().zip(&writes).map(start).collect(), stop, writes }
    }

    pub fn finish(self) -> Vec<Operation> {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    }
}

async fn run(access: Access, key: &str, stop: &AtomicBool, writes: &AtomicUsize) -> Vec<Operation> {
    let client = Client::new(Arc::new(HttpTransport::new(access).unwrap()), "history");
    let (config_maps, mut history) = (client.dynamic(&Gvr::new("", "v1", "configmaps")), Vec::new());
    for number in (1_u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let (begin, is_write) = (Instant::now(), number % 2 == 0);
        let patch = Patch::Merge(json!({"data": Value::from_iter([(key, number.to_string())])}));
        let request = async {
            match is_write {
                true => config_maps.patch("default", OBJECT, &patch, "").await,
                false => config_maps.get("default", OBJECT).await,
            }
        };
        if let Ok(Ok(object)) = tokio::time::timeout(TIMEOUT, request).await {
            let number_of = |value: &Value| value.as_str().unwrap().parse().unwrap();
            let data = object["data"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(key, value)| (key.to_string(), number_of(value)));
            let version = number_of(&object["metadata"]["resourceVersion"]);
            history.push(Operation { begin, end: Instant::now(), is_write, version, data: data.collect() });
            writes.fetch_add(usize::from(is_write), Ordering::Relaxed);
        }
        tokio::time::sleep(PAUSE).await;
    }
    history
}

/// The first violation. One version has one content and one write. A request sees at least what had been
/// acknowledged before it began. No writer's acknowledged value is ever replaced by one that it had seen overwritten.
pub fn violation(history: &[Operation]) -> Option<String> {
    let mut by_end: Vec<&Operation> = history.iter().collect();
    by_end.sort_by_key(|operation| operation.end);
    let newest: Vec<&Operation> = (by_end.iter())
        .scan(*by_end.first()?, |newest, operation| {
            *newest = std::cmp::max_by_key(*newest, operation, |operation| operation.version);
            Some(*newest)
        })
        .collect();
    for operation in history {
        let earlier = newest[..by_end.partition_point(|other| other.end < operation.begin)].last();
        if let Some(earlier) =
            earlier.filter(|earlier| operation.version < earlier.version + u64::from(operation.is_write))
        {
            return Some(format!("{operation:?} began after {earlier:?}"));
        }
    }
    by_end.sort_by_key(|operation| (operation.version, operation.is_write));
    let mut acknowledged: BTreeMap<&str, u64> = BTreeMap::new();
    for pair in by_end.windows(2) {
        let [before, after] = [pair[0], pair[1]];
        if before.version == after.version && (before.data != after.data || before.is_write) {
            return Some(format!("one version is both {before:?} and {after:?}"));
        }
        acknowledged.extend(before.data.iter().map(|(key, number)| (key.as_str(), *number)));
        // A write that has timed out may still arrive late, but no acknowledged one may come back.
        let is_lost = |(key, number): (&&str, &u64)| {
            let now = after.data.get(*key);
            now.is_none_or(|now| {
                now < number
                    && history
                        .iter()
                        .any(|other| other.version < before.version && other.data.get(*key) == Some(now))
            })
        };
        if acknowledged.iter().any(is_lost) {
            return Some(format!("{after:?} has lost a write of {before:?}"));
        }
    }
    None
}

/// The longest time in which no server acknowledged a write.
pub fn longest_gap(history: &[Operation]) -> Duration {
    let mut ends: Vec<Instant> =
        history.iter().filter(|operation| operation.is_write).map(|operation| operation.end).collect();
    ends.sort();
    ends.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

#[test]
fn the_check_finds_stale_reads_and_lost_writes() {
    let start = Instant::now();
    let history = |operations: &[(bool, u64, u64)]| {
        let operation = |(second, (is_write, version, value)): (u64, &(bool, u64, u64))| {
            let begin = start + Duration::from_secs(second);
            Operation {
                begin,
                end: begin + PAUSE,
                is_write: *is_write,
                version: *version,
                data: [("a".to_owned(), *value)].into(),
            }
        };
        violation(&(0..).zip(operations).map(operation).collect::<Vec<_>>()).unwrap_or_default()
    };
    assert_eq!(history(&[(true, 1, 1), (false, 1, 1), (true, 2, 2), (false, 3, 4)]), "");
    assert!(history(&[(true, 1, 1), (true, 2, 2), (false, 1, 1)]).contains("began after"));
    assert!(history(&[(true, 1, 1), (false, 1, 2)]).contains("one version is both"));
    assert!(history(&[(true, 1, 1), (true, 2, 2), (false, 3, 1)]).contains("has lost"));
}
