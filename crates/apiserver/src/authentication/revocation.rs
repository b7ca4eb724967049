//! Refuses the credentials of removed users and nodes, and ends their open streams.
//!
//! The decision needs only the [`UserInfo`] and the [records](super::records), so a server that stands in for
//! another decides in the same way.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use apimachinery::{status::Status, time};
use etcd::{KeyRange, Watch};
use tasks::Finished;
use tokio_util::sync::CancellationToken;
use tree::Value;

use super::records::{self, COMMON_PREFIX, REMOVED_NODE, RecordKind, USER};
use super::swept_map::SweptMap;
use super::{CREDENTIAL_ID, UserInfo, user_token, x509};
use crate::authorization::node;
use crate::storage::{self, Storage};

pub(crate) const REVOKED: &str = "the client's credential has been revoked";

/// Cancelled when the credential of a request is revoked. It is an extension of each request that may stream.
#[derive(Clone)]
pub(crate) struct RevocationSignal(pub Arc<CancellationToken>);

/// By [`CREDENTIAL_ID`].
type Subscriptions = SweptMap<String, (Arc<UserInfo>, Weak<CancellationToken>)>;

pub(crate) struct Revocations {
    storage: Storage,
    subscriptions: Mutex<Subscriptions>,
}

/// A credential that can be revoked.
enum Credential<'a> {
    UserToken { hash: &'a str },
    NodeCertificate { node: &'a str, not_before: &'a str },
}

impl Credential<'_> {
    fn of(user: &UserInfo) -> Option<Credential<'_>> {
        match node::identity(user) {
            Some(node) => {
                let not_before = user.extra.get(x509::NOT_BEFORE)?.first()?;
                Some(Credential::NodeCertificate { node, not_before })
            }
            None => user_token::hash_of(user).map(|hash| Credential::UserToken { hash }),
        }
    }
}

impl Revocations {
    pub fn new(storage: Storage) -> Self {
        Self { storage, subscriptions: Mutex::new(SweptMap::new(usize::MAX)) }
    }

    /// # Errors
    /// 401 if the user's credential is revoked. A record that cannot be read is an error too.
    pub fn check(&self, user: &UserInfo) -> Result<(), Status> {
        match Credential::of(user) {
            None => Ok(()),
            Some(Credential::UserToken { hash }) => match self.read(USER, &user.name)? {
                Some(record) if user_token::has_hash(&record, &user.name, hash) => Ok(()),
                _ => Err(Status::unauthorized("Unauthorized")),
            },
            Some(Credential::NodeCertificate { node, not_before }) => {
                let record = self.read(REMOVED_NODE, node)?;
                let Some(through) = record.as_ref().and_then(|record| REMOVED_NODE.value(node, record))
                else {
                    return Ok(());
                };
                let remedy = match time::timestamp(through) {
                    Some(through) if time::timestamp(not_before) > Some(through) => return Ok(()),
                    Some(_) => "join it again with a new token".to_owned(),
                    None => format!("if corten node remove {node} was interrupted, run it again"),
                };
                Err(Status::unauthorized(&format!("node {node} was removed from the cluster: {remedy}")))
            }
        }
    }

    fn read(&self, kind: RecordKind, name: &str) -> Result<Option<Value>, Status> {
        records::resource().map_or(Ok(None), |roles| self.storage.read(roles, "", &kind.role_name(name)))
    }

    /// `None` if the credential cannot be revoked. Call [`Self::check`] afterwards, for an earlier revocation.
    pub fn subscribe(&self, user: &Arc<UserInfo>) -> Option<RevocationSignal> {
        Credential::of(user)?;
        let (id, mut subscriptions) = (user.extra.get(CREDENTIAL_ID)?.first()?, self.subscriptions());
        if let Some(token) = subscriptions.entries.get(id).and_then(|(_, token)| token.upgrade()) {
            return Some(RevocationSignal(token));
        }
        let token = Arc::new(CancellationToken::new());
        let subscription = (user.clone(), Arc::downgrade(&token));
        subscriptions.insert(id.clone(), subscription, |(_, token)| token.strong_count() > 0);
        Some(RevocationSignal(token))
    }

    fn subscriptions(&self) -> MutexGuard<'_, Subscriptions> {
        self.subscriptions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks all subscribed credentials after each change of a record, until the store stops.
    pub async fn follow(&self) -> Finished {
        let prefix = records::resource().and_then(|roles| storage::key(roles, "", COMMON_PREFIX).ok());
        let Some(prefix) = prefix else { return Finished };
        loop {
            let mut changes = self.storage.store().watch(Watch::new(KeyRange::prefix(prefix.clone())));
            loop {
                self.signal_revoked();
                match changes.next().await {
                    Some(Ok(_)) => {}
                    None | Some(Err(etcd::Error::Stopped)) => return Finished,
                    Some(Err(_)) => break,
                }
            }
        }
    }

    fn signal_revoked(&self) {
        self.subscriptions().entries.retain(|_, (user, token)| {
            let Some(token) = token.upgrade() else { return false };
            self.check(user).inspect_err(|_| token.cancel()).is_ok()
        });
    }
}
