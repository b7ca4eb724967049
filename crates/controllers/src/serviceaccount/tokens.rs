//! The token controller. It populates the Secrets of type `kubernetes.io/service-account-token` that users
//! create for a service account, and deletes them with the account.

use std::sync::Arc;

use api::ByteString;
use api::core::v1::{Secret, ServiceAccount};
use api::meta::v1::DeleteOptions;
use client::{Client, Event, Key, ListParams, Store, WorkQueue, key_of, with_uid};
use tree::json;

use crate::context::{Context, name, namespace, sibling, uid};
use crate::error::ErrorContext;
use crate::{Error, Result, RootCa, TokenKey};

pub(super) const TYPE: &str = "kubernetes.io/service-account-token";
pub(super) const ACCOUNT: &str = "kubernetes.io/service-account.name";
pub(super) const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
const ISSUER: &str = "kubernetes/serviceaccount";
/// The number of attempts, on conflicts, to remove a deleted Secret's reference from an account.
const MAX_WRITE_ATTEMPTS: u32 = 10;

pub(crate) fn start(context: &Context) {
    let Some(key) = context.config.service_account_key.clone() else {
        tracing::info!("no service account private key is configured; secrets of type {TYPE} get no token");
        return;
    };
    let accounts = context.informers.get::<ServiceAccount>();
    let secrets = context.informers.select::<Secret>(ListParams::fields(format!("type={TYPE}")));
    secrets.store().add_index(ACCOUNT, |secret| {
        vec![sibling(&secret.metadata, annotation(secret, ACCOUNT)).to_string()]
    });
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        accounts: accounts.store().clone(),
        secrets: secrets.store().clone(),
        root_ca: context.config.root_ca.clone(),
        key,
    });
    let queue = WorkQueue::new();
    let handler_queue = queue.clone();
    accounts.add_handler(move |event| {
        if let Event::Deleted(account) | Event::Updated { old: account, .. } = event {
            let task = Task::Account { key: key_of(&**account), uid: uid(&**account).into() };
            handler_queue.add(task);
        }
    });
    let handler_queue = queue.clone();
    secrets.add_handler(move |event| {
        if let Some(task) = Task::of(event.object()) {
            handler_queue.add(task);
        }
    });
    let (all, renewal_queue) = (secrets.store().clone(), queue.clone());
    context.tasks.vital(
        "root-ca",
        context.config.root_ca.follow(move || {
            all.list().iter().filter_map(|secret| Task::of(secret)).for_each(|task| renewal_queue.add(task));
        }),
    );
    let workers = context.config.concurrency.serviceaccount_token;
    context.work("serviceaccount_tokens_service", &queue, workers, move |task| {
        let controller = controller.clone();
        async move { controller.sync(task).await }
    });
}

/// A work queue item. UIDs identify the object, in case another has taken its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Task {
    Account { key: Key, uid: String },
    Secret { key: Key, uid: String, account: String, account_uid: String },
}

impl Task {
    fn of(secret: &Secret) -> Option<Task> {
        let account = annotation(secret, ACCOUNT);
        let is_token = secret.type_.as_deref() == Some(TYPE) && !account.is_empty();
        is_token.then(|| Task::Secret {
            key: key_of(secret),
            uid: uid(secret).into(),
            account: account.into(),
            account_uid: annotation(secret, ACCOUNT_UID).into(),
        })
    }
}

pub(super) fn annotation<'a>(secret: &'a Secret, key: &str) -> &'a str {
    secret.metadata.annotations.as_ref().and_then(|all| all.get(key)).map(String::as_str).unwrap_or_default()
}

/// Whether the Secret is a token of this account.
fn belongs(secret: &Secret, account: &str, account_uid: &str) -> bool {
    let named = annotation(secret, ACCOUNT_UID);
    secret.type_.as_deref() == Some(TYPE)
        && annotation(secret, ACCOUNT) == account
        && (named.is_empty() || named == account_uid)
}

/// The Secret with its missing data filled in, or `None` if it is complete. An existing token is kept.
fn plan(
    secret: &Secret,
    account: &ServiceAccount,
    root_ca: &[u8],
    token: impl FnOnce() -> Result<String>,
) -> Result<Option<Secret>> {
    let has = |key: &str| secret.data.as_ref().and_then(|data| data.get(key)).map(|data| data.0.as_slice());
    let missing = |key: &str| has(key).unwrap_or_default().is_empty();
    let mut fresh = secret.clone();
    let data = fresh.data.get_or_insert_default();
    if !root_ca.is_empty() && has("ca.crt") != Some(root_ca) {
        data.insert("ca.crt".into(), ByteString(root_ca.to_vec()));
    }
    if missing("namespace") {
        data.insert("namespace".into(), ByteString(namespace(secret).as_bytes().to_vec()));
    }
    if missing("token") {
        data.insert("token".into(), ByteString(token()?.into_bytes()));
    }
    if secret.data.as_ref().is_some_and(|before| *before == *data) {
        return Ok(None);
    }
    let annotations = fresh.metadata.annotations.get_or_insert_default();
    annotations.insert(ACCOUNT.into(), name(account).into());
    annotations.insert(ACCOUNT_UID.into(), uid(account).into());
    Ok(Some(fresh))
}

/// The claims of the token in a Secret.
pub fn legacy_token_claims(namespace: &str, secret: &str, account: &str, account_uid: &str) -> tree::Value {
    json!({
        "iss": ISSUER,
        "sub": format!("system:serviceaccount:{namespace}:{account}"),
        "kubernetes.io/serviceaccount/namespace": namespace,
        "kubernetes.io/serviceaccount/secret.name": secret,
        "kubernetes.io/serviceaccount/service-account.name": account,
        "kubernetes.io/serviceaccount/service-account.uid": account_uid,
    })
}

struct Controller {
    client: Client,
    accounts: Store<ServiceAccount>,
    secrets: Store<Secret>,
    root_ca: RootCa,
    key: TokenKey,
}

impl Controller {
    async fn sync(&self, task: Task) -> Result<()> {
        match task {
            Task::Account { key, uid } => self.account(&key, &uid).await,
            Task::Secret { key, uid, account, account_uid } => {
                let account = Key::new(&key.namespace, &account);
                match self.secrets.get_key(&key).filter(|secret| crate::context::uid(&**secret) == uid) {
                    Some(secret) => self.secret(&secret, &account, &account_uid).await,
                    None => self.forget(&key, &account, &account_uid).await,
                }
            }
        }
    }

    fn known(&self, account: &Key, expected: &str) -> Option<Arc<ServiceAccount>> {
        self.accounts.get_key(account).filter(|found| expected.is_empty() || uid(&**found) == expected)
    }

    /// Deletes the tokens of a deleted account.
    async fn account(&self, key: &Key, uid: &str) -> Result<()> {
        if self.known(key, uid).is_some() {
            return Ok(());
        }
        for secret in self.secrets.by_index(ACCOUNT, &key.to_string()) {
            if belongs(&secret, &key.name, uid) {
                self.delete(&secret).await?;
            }
        }
        Ok(())
    }

    async fn secret(&self, secret: &Secret, account: &Key, account_uid: &str) -> Result<()> {
        let found = match self.known(account, account_uid) {
            Some(found) => found,
            // The informer may be behind.
            None => match self.client.get::<ServiceAccount>(&account.namespace, &account.name).await {
                Ok(found) if account_uid.is_empty() || uid(&found) == account_uid => Arc::new(found),
                Err(error) if !error.is_not_found() => {
                    return Err(error).doing(|| format!("getting service account {account}"));
                }
                _ => return self.delete(secret).await,
            },
        };
        let root_ca = self.root_ca.get().into_bytes();
        // Try with a placeholder first, to avoid signing a token that is not needed.
        let lacks = plan(secret, &found, &root_ca, || Ok(String::from("token")))?.is_some();
        if !lacks {
            return Ok(());
        }
        let key = key_of(secret);
        let live = match self.client.get::<Secret>(&key.namespace, &key.name).await {
            Err(error) if error.is_not_found() => return Ok(()),
            live => live.doing(|| format!("getting secret {key}"))?,
        };
        if live.metadata.resource_version != secret.metadata.resource_version {
            // The informer's next event requeues the Secret.
            return Ok(());
        }
        let Some(filled) = plan(&live, &found, &root_ca, || self.token(&live, &found))? else {
            return Ok(());
        };
        match self.client.update(&filled).await {
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
            result => result.map(|_| ()).doing(|| format!("populating secret {key}")),
        }
    }

    fn token(&self, secret: &Secret, account: &ServiceAccount) -> Result<String> {
        let claims = legacy_token_claims(namespace(account), name(secret), name(account), uid(account));
        self.key.get().sign(&claims).map_err(|error| Error::NotYet(error.to_string()))
    }

    async fn delete(&self, secret: &Secret) -> Result<()> {
        let options = with_uid(DeleteOptions::default(), uid(secret));
        match self.client.delete::<Secret>(namespace(secret), name(secret), &options).await {
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
            result => result.doing(|| format!("deleting the token {}", name(secret))),
        }
    }

    /// Removes a deleted Secret's reference from its account.
    async fn forget(&self, secret: &Key, account: &Key, account_uid: &str) -> Result<()> {
        if self.known(account, account_uid).is_none() {
            return Ok(());
        }
        for _ in 0..MAX_WRITE_ATTEMPTS {
            let mut live = match self.client.get::<ServiceAccount>(&account.namespace, &account.name).await {
                Err(error) if error.is_not_found() => return Ok(()),
                live => live.doing(|| format!("getting service account {account}"))?,
            };
            let secrets = live.secrets.get_or_insert_default();
            let before = secrets.len();
            secrets.retain(|reference| reference.name.as_deref() != Some(&secret.name));
            if secrets.len() == before || (!account_uid.is_empty() && uid(&live) != account_uid) {
                return Ok(());
            }
            match self.client.update(&live).await {
                Err(error) if error.is_conflict() => {}
                Err(error) if error.is_not_found() => return Ok(()),
                result => {
                    return result
                        .map(|_| ())
                        .doing(|| format!("removing secret {secret} from service account {account}"));
                }
            }
        }
        Err(Error::NotYet(format!(
            "too many conflicts removing secret {secret} from service account {account}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cases from upstream's `TestTokenCreation`.
    #[test]
    fn what_a_secret_lacks() {
        let account: ServiceAccount =
            tree::from_value(json!({"metadata": {"name": "a", "namespace": "n", "uid": "u"}})).unwrap();
        let check = |data: tree::Value, root_ca: &str, expect: Option<[&str; 3]>| {
            let mut secret: Secret =
                tree::from_value(json!({"metadata": {"name": "s", "namespace": "n"}, "type": TYPE})).unwrap();
            let text = |value: &tree::Value| ByteString(value.as_str().unwrap().into());
            secret.data = data
                .as_object()
                .map(|all| all.iter().map(|(key, value)| (key.to_string(), text(value))).collect());
            let got = plan(&secret, &account, root_ca.as_bytes(), || Ok("NEW".into())).unwrap();
            let got = got.map(|secret| {
                assert_eq!(annotation(&secret, ACCOUNT_UID), "u");
                let data = secret.data.unwrap();
                ["ca.crt", "namespace", "token"].map(|key| {
                    data.get(key).map(|d| String::from_utf8(d.0.clone()).unwrap()).unwrap_or_default()
                })
            });
            assert_eq!(got, expect.map(|all| all.map(str::to_owned)));
        };
        check(json!(null), "CA", Some(["CA", "n", "NEW"]));
        check(json!({"token": "old"}), "CA", Some(["CA", "n", "old"]));
        check(json!({"token": "old", "namespace": "other", "ca.crt": "CA"}), "CA", None);
        check(json!({"token": "old", "namespace": "n", "ca.crt": "CA"}), "CB", Some(["CB", "n", "old"]));
        check(json!({"token": "old", "namespace": "n"}), "", None);
        check(json!({"token": "", "namespace": "n"}), "", Some(["", "n", "NEW"]));
    }

    #[test]
    fn whose_it_is() {
        let check = |kind: &str, named: &str, named_uid: &str, expect: bool| {
            let secret: Secret = tree::from_value(json!({"type": kind,
                "metadata": {"annotations": {ACCOUNT: named, ACCOUNT_UID: named_uid}}}))
            .unwrap();
            assert_eq!(belongs(&secret, "a", "u"), expect, "{kind} {named} {named_uid}");
        };
        check(TYPE, "a", "u", true);
        check(TYPE, "a", "", true);
        check(TYPE, "a", "other", false);
        check(TYPE, "b", "u", false);
        check("Opaque", "a", "u", false);
    }
}
