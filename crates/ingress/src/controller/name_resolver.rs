//! Resolves the names of ExternalName Services and `auth-url`s with the server's resolver, again and again while
//! they are used.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ordered::CollectOrdered;
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};

use crate::translate::Lookup;

/// The system's resolver does not tell a record's TTL.
const REFRESH: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(5);
/// Each blocks a thread.
const MAX_LOOKUPS: usize = 4;

pub struct NameResolver {
    /// Each name has one task in `lookups`.
    names: BTreeMap<String, AbortHandle>,
    lookups: JoinSet<(String, Lookup)>,
    permits: Arc<Semaphore>,
}

impl NameResolver {
    pub fn new() -> NameResolver {
        let permits = Arc::new(Semaphore::new(MAX_LOOKUPS));
        NameResolver { names: BTreeMap::new(), lookups: JoinSet::new(), permits }
    }

    pub fn set_names(&mut self, names: &BTreeSet<&str>) {
        for (_, task) in self.names.extract_if(.., |name, _| !names.contains(name.as_str())) {
            task.abort();
        }
        for name in names {
            if !self.names.contains_key(*name) {
                self.start((*name).to_owned(), Duration::ZERO);
            }
        }
    }

    /// The next result. `None` if there is no name. It may be cancelled.
    pub async fn next_lookup(&mut self) -> Option<(String, Lookup)> {
        loop {
            let (id, (name, lookup)) = match self.lookups.join_next_with_id().await? {
                Ok(result) => result,
                // A task that was aborted has no name any more. One that has panicked is a failed lookup.
                Err(error) => match self.names.iter().find(|(_, task)| task.id() == error.id()) {
                    Some((name, _)) => (error.id(), (name.clone(), Err(error.to_string()))),
                    None => continue,
                },
            };
            if self.names.get(&name).is_some_and(|task| task.id() == id) {
                self.start(name.clone(), if lookup.is_ok() { REFRESH } else { RETRY });
                return Some((name, lookup));
            }
        }
    }

    fn start(&mut self, name: String, delay: Duration) {
        let (key, permits) = (name.clone(), self.permits.clone());
        let task = self.lookups.spawn(async move {
            tokio::time::sleep(delay).await;
            let _permit = permits.acquire().await;
            let lookup: Lookup = match tokio::net::lookup_host((name.clone(), 0)).await {
                Ok(found) => Ok(found.map(|address| address.ip()).collect_set()),
                Err(error) => Err(error.to_string()),
            };
            (name, lookup)
        });
        self.names.insert(key, task);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_name_is_resolved_repeatedly_until_it_is_unused() {
        let mut resolver = NameResolver::new();
        // Literal addresses need no name server.
        resolver.set_names(&["192.0.2.1", "192.0.2.2"].into());
        resolver.set_names(&["192.0.2.1"].into());
        for _ in 0..3 {
            let addresses = BTreeSet::from([[192, 0, 2, 1].into()]);
            assert_eq!(resolver.next_lookup().await, Some(("192.0.2.1".to_owned(), Ok(addresses))));
        }
        resolver.set_names(&BTreeSet::new());
        assert_eq!(resolver.next_lookup().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_that_panics_is_reported_and_repeated() {
        let mut resolver = NameResolver::new();
        let task = resolver.lookups.spawn(async { panic!("in a lookup") });
        resolver.names.insert("192.0.2.1".to_owned(), task);
        assert!(resolver.next_lookup().await.unwrap().1.unwrap_err().contains("in a lookup"));
        assert!(resolver.next_lookup().await.unwrap().1.is_ok());
    }
}
