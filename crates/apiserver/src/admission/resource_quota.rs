//! ResourceQuota: what a write will use is taken from the quotas of its namespace before it is done, so that their
//! sum is never exceeded, however many write at once (upstream `apiserver/pkg/admission/plugin/resourcequota`). What
//! counts how much is in `kinds::quota`.
//!
//! The requests of a namespace that come while its quotas are being written wait and are charged together, in the
//! order in which they came: one write of a quota for all of them. The quota is compared and swapped, so several
//! servers share it. A write that fails after its charge keeps it until the quota controller counts anew: giving it
//! back here could give it back twice.
//!
//! Between its charge and its write an object is in the quota and not in the store. A controller that counted then would
//! give back what is in use, so a list waits for such writes ([`Ledger::written`]). Upstream's does not, and those of
//! another server are not known here.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use apimachinery::schema::Resource;
use apimachinery::status::Status;
use etcd::KeyValue;
use futures::future::BoxFuture;
use kinds::quota::{self, Limited, Object, Quota, Refusal, Request, Write};
use tokio_util::sync::CancellationToken;
use tree::Value;

use super::{AdmissionAttributes, Operation, forbidden};
use crate::registry::core::resource_quota::write_used;
use crate::registry::generic::Scope;
use crate::server::ApiServer;

pub const NAME: &str = "ResourceQuota";
/// How often a batch is tried when somebody else has written a quota in between.
const ATTEMPTS: usize = 10;
/// How long a request waits to be charged.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a list waits for writes that are charged. One of them may wait for a webhook that waits for the list.
const WRITING: Duration = Duration::from_secs(2);

/// Who waits to be charged, by namespace.
#[derive(Default)]
pub struct Ledger {
    namespaces: Mutex<HashMap<String, Arc<Line>>>,
}

/// The requests of one namespace, in the order in which they came.
#[derive(Default)]
struct Line {
    /// Held by who charges for all. If they give up, their work stays here for the next to go on with: its write may be
    /// with the store already, so to begin anew would charge the others twice.
    turn: tokio::sync::Mutex<Option<BoxFuture<'static, ()>>>,
    waiting: Mutex<Vec<Arc<Charge>>>,
    /// Those who wait, and those who are charged and have not written yet.
    unwritten: Mutex<Vec<Arc<Charge>>>,
}

/// A request that waits.
struct Charge {
    object: Object<'static>,
    old: Option<Object<'static>>,
    group: String,
    resource: String,
    is_status: bool,
    dry_run: bool,
    answer: Mutex<Option<Answer>>,
    /// Cancelled once its write is over, however that ended.
    over: CancellationToken,
}

type Answer = Result<(), Refused>;

#[derive(Clone)]
enum Refused {
    ByQuota(Refusal),
    ByStore(Box<Status>),
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Ledger {
    /// Charges a write to the quotas of its namespace; with nothing to charge it costs a look at a range of keys. The
    /// place is to be kept until the write is over.
    ///
    /// # Errors
    /// 403 when a quota has no room, or cannot say so yet.
    pub(super) async fn charge<'a>(
        &'a self,
        scope: &Scope<'a>,
        a: &AdmissionAttributes<'_>,
        object: &Value,
        limited: &[Limited],
    ) -> Result<Option<Place<'a>>, Status> {
        let write = match a.operation {
            Operation::Create => Write::Create,
            Operation::Update => Write::Update,
            Operation::Delete | Operation::Connect => return Ok(None),
        };
        if a.namespace.is_empty()
            || !matches!(a.subresource, "" | "resize" | "status")
            || quota::is_ignored(a.group, a.resource)
        {
            return Ok(None);
        }
        let Some(quotas) = api::resource("", "v1", "resourcequotas") else { return Ok(None) };
        if limited.is_empty() && !scope.server.storage.has_any(quotas, a.namespace) {
            return Ok(None);
        }
        let read = |value: &Value| {
            // What counts is read from `v1`.
            let mut value = value.clone();
            if a.version != "v1" && crate::custom::of(scope.resource).is_none() {
                crate::registry::conversion::convert(
                    &mut value,
                    a.kind,
                    (a.group, a.version),
                    (a.group, "v1"),
                );
                value["apiVersion"] = apimachinery::gvk::api_version(a.group, "v1").into();
            }
            let object =
                Object::read(a.group, a.resource, &value).map_err(|e| Status::bad_request(e.to_string()))?;
            Ok::<_, Status>(with_extended(scope, object.into_owned()))
        };
        let (new, old) = (read(object)?, a.old.map(read).transpose()?);
        if !new.is_charged(write, a.subresource, old.as_ref()) {
            return Ok(None);
        }
        scope.warnings.depend();
        let charge = Arc::new(Charge {
            object: new,
            old: old.filter(|_| write == Write::Update),
            group: a.group.to_owned(),
            resource: a.resource.to_owned(),
            is_status: a.subresource == "status",
            dry_run: a.dry_run,
            answer: Mutex::new(None),
            over: CancellationToken::new(),
        });
        let place = self.enter(scope.namespace, charge);
        let answer = tokio::time::timeout(PATIENCE, crate::apart(|| place.wait(scope.server, quotas))).await;
        match answer.map_err(|_| Status::internal("resource quota evaluation timed out"))? {
            Ok(()) => Ok(Some(place)),
            Err(Refused::ByQuota(Refusal::Forbidden(why))) => Err(forbidden(a, object, why)),
            Err(Refused::ByQuota(Refusal::Plain(why))) => Err(Status::failure(500, "", why)),
            Err(Refused::ByStore(status)) => Err(*status),
        }
    }

    /// Waits for the writes of a resource that are charged in a namespace by now.
    pub(super) async fn written(&self, resource: &Resource, namespace: &str) {
        let Some(line) = lock(&self.namespaces).get(namespace).map(|line| lock(&line.unwritten).clone())
        else {
            return;
        };
        let all = async {
            for charge in
                line.iter().filter(|it| it.group == resource.group && it.resource == resource.plural)
            {
                charge.over.cancelled().await;
            }
        };
        let _ = tokio::time::timeout(WRITING, all).await;
    }

    fn enter<'a>(&'a self, namespace: &'a str, charge: Arc<Charge>) -> Place<'a> {
        let mut all = lock(&self.namespaces);
        let line = all.entry(namespace.to_owned()).or_default().clone();
        // Before the map is let go, or who leaves would take the line for empty.
        lock(&line.unwritten).push(charge.clone());
        drop(all);
        lock(&line.waiting).push(charge.clone());
        Place { ledger: self, namespace, line, charge }
    }
}

/// A claim of devices with the extended resources that it uses; anything else as it is.
fn with_extended(scope: &Scope<'_>, object: Object<'static>) -> Object<'static> {
    const GROUP: &str = "resource.k8s.io";
    let Object::ResourceClaim(claim, _) = &object else { return object };
    let (server, resource) = (scope.server, |plural| api::resource(GROUP, "v1", plural));
    let mut all = Vec::new();
    if let Some(pod) =
        quota::paying_pod(claim).and_then(|(name, _)| server.read_core("pods", scope.namespace, name))
    {
        let claims = resource("resourceclaims").map(|it| server.storage.read_all(it, scope.namespace));
        all.extend(claims.iter().flatten().filter_map(|it| Object::read(GROUP, "resourceclaims", it).ok()));
        all.extend(Object::read("", "pods", &pod));
    }
    all.push(object);
    let classes = resource("deviceclasses").map(|it| server.storage.kept_all(it, "")).unwrap_or_default();
    quota::charge_extended(&mut all, classes.iter().map(|class| &**class), server.clock.now());
    all.swap_remove(all.len() - 1)
}

/// A place in a line, left when dropped.
pub struct Place<'a> {
    ledger: &'a Ledger,
    namespace: &'a str,
    line: Arc<Line>,
    charge: Arc<Charge>,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        for list in [&self.line.waiting, &self.line.unwritten] {
            lock(list).retain(|other| !Arc::ptr_eq(other, &self.charge));
        }
        self.charge.over.cancel();
        let mut all = lock(&self.ledger.namespaces);
        // The map's line: ours may have gone with somebody who left at the same time, and a new one begun.
        if all.get(self.namespace).is_some_and(|line| lock(&line.unwritten).is_empty()) {
            all.remove(self.namespace);
        }
    }
}

impl Place<'_> {
    /// Waits until somebody has charged this request too, or does it for all who wait.
    async fn wait(&self, server: &Arc<ApiServer>, quotas: &'static Resource) -> Answer {
        let mut turn = self.line.turn.lock().await;
        loop {
            if let Some(answer) = lock(&self.charge.answer).take() {
                return answer;
            }
            let charging = turn.get_or_insert_with(|| {
                let book = Book { server: server.clone(), quotas, namespace: self.namespace.to_owned() };
                book.charge(lock(&self.line.waiting).clone())
            });
            charging.await;
            *turn = None;
            lock(&self.line.waiting).retain(|charge| lock(&charge.answer).is_none());
        }
    }
}

/// The quotas of a namespace while they are charged.
struct Book {
    server: Arc<ApiServer>,
    quotas: &'static Resource,
    namespace: String,
}

impl Book {
    /// Gives each of them its answer.
    fn charge(self, batch: Vec<Arc<Charge>>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let answers = self.settle(&batch).await;
            for (charge, answer) in batch.iter().zip(answers) {
                *lock(&charge.answer) = Some(answer);
            }
        })
    }

    async fn settle(&self, batch: &[Arc<Charge>]) -> Vec<Answer> {
        let mut answers: Vec<Option<Answer>> = vec![None; batch.len()];
        let mut stored = self.stored();
        for attempt in 1..=ATTEMPTS {
            let mut quotas: Vec<Quota> = stored.iter().map(|(_, quota)| quota.clone()).collect();
            let before = quotas.clone();
            for (charge, answer) in batch.iter().zip(&mut answers).filter(|(_, answer)| answer.is_none()) {
                *answer = self.try_one(charge, &mut quotas);
            }
            if answers.iter().all(Option::is_some) {
                break;
            }
            let mut failed = Vec::new();
            for (((kv, _), before), after) in stored.iter().zip(&before).zip(&quotas) {
                if before.used != after.used
                    && let Err(status) = self.write(kv, after).await
                {
                    failed.push((after.name.clone(), status));
                }
            }
            let Some((_, status)) = failed.last().filter(|_| attempt == ATTEMPTS) else {
                if failed.is_empty() {
                    break;
                }
                // What was written is paid; only the others are asked again.
                stored = self.stored();
                stored.retain(|(_, quota)| failed.iter().any(|(name, _)| *name == quota.name));
                continue;
            };
            let refused = Err(Refused::ByStore(Box::new(status.clone())));
            answers.iter_mut().filter(|answer| answer.is_none()).for_each(|a| *a = Some(refused.clone()));
        }
        answers.into_iter().map(|answer| answer.unwrap_or(Ok(()))).collect()
    }

    /// The answer, unless it depends on whether the quotas can be written.
    fn try_one(&self, charge: &Charge, quotas: &mut Vec<Quota>) -> Option<Answer> {
        let request = Request {
            object: &charge.object,
            old: charge.old.as_ref(),
            is_status: charge.is_status,
            group: &charge.group,
            resource: &charge.resource,
            now: self.server.clock.now(),
        };
        let limited = &self.server.admission.configuration().limited_resources;
        let before = charge.dry_run.then(|| quotas.clone());
        let charged = quota::charge(quotas, limited, &request);
        if let Some(before) = before {
            *quotas = before;
        }
        match charged {
            Err(refusal) => Some(Err(Refused::ByQuota(refusal))),
            Ok(changed) if !changed || charge.dry_run => Some(Ok(())),
            Ok(_) => None,
        }
    }

    fn stored(&self) -> Vec<(Arc<KeyValue>, Quota)> {
        let storage = &self.server.storage;
        let all = storage.all(self.quotas, &self.namespace);
        all.into_iter()
            .filter_map(|kv| {
                let quota = Quota::of(&*storage.keep(self.quotas, &kv)?);
                Some((kv, quota))
            })
            .collect()
    }

    async fn write(&self, kv: &Arc<KeyValue>, quota: &Quota) -> Result<(), Status> {
        write_used(&self.server, self.quotas, &self.namespace, (kv, &quota.name), quota.used_value()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn charge() -> Arc<Charge> {
        Arc::new(Charge {
            object: Object::Other("".into(), "secrets".into()),
            old: None,
            group: String::new(),
            resource: "secrets".into(),
            is_status: false,
            dry_run: false,
            answer: Mutex::new(None),
            over: CancellationToken::new(),
        })
    }

    #[test]
    fn a_line_goes_with_the_last_who_leaves() {
        let ledger = Ledger::default();
        let (first, second) = (ledger.enter("n", charge()), ledger.enter("n", charge()));
        // On another thread the first has left, and not let go of the line yet.
        let _held = first.line.clone();
        drop(first);
        assert_eq!(lock(&ledger.namespaces).len(), 1);
        drop(second);
        assert!(lock(&ledger.namespaces).is_empty());
    }
}
