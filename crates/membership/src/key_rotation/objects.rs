//! Changes what the store holds of the old keys, at the end of each phase. All of it can be repeated.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use api::ByteString;
use api::core::v1::{ConfigMap, Secret};
use apiserver::authentication::jwt::{self, SigningKey};
use apiserver::authentication::legacy_token::{PREVIOUS_TOKEN, fingerprint};
use apiserver::encryption::is_unreadable;
use client::{ListParams, Patch, optional};
use etcd::{KeyRange, Put};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use machine::cluster_record;
use replication::rotation_record::{Phase, Rotation};
use replication::token;
use serde::de::IgnoredAny;
use settings::join_token::{NAMESPACE, SECRET_TYPE};
use tree::json;

use super::coordinator::Coordinator;
use super::new_keys::NewKeys;
use super::plan::some_of;
use crate::cluster_info;

/// For extension API servers, which watch their ConfigMap and report nothing.
const EXTENSION_SERVER_DELAY: Duration = Duration::from_secs(2);
const CONCURRENT_REWRITES: usize = 32;

impl Coordinator {
    /// Every machine has finished the rotation's phase. Returns notes for the user.
    pub(super) async fn update_objects(&self, rotation: &Rotation, keys: &NewKeys) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        match rotation.phase {
            Phase::Trust if rotation.scope.ca => {
                self.publish_cas().await?;
                tokio::time::sleep(EXTENSION_SERVER_DELAY).await;
            }
            Phase::Switch => {
                if let Some((private, _)) = &keys.service_account {
                    notes = self.replace_legacy_tokens(&SigningKey::from_pem(private.as_bytes())?).await?;
                }
                if rotation.scope.encryption_key {
                    self.encrypt_again().await.context("encrypting the objects with the new key")?;
                }
            }
            Phase::Retire if rotation.scope.ca => {
                self.publish_cas().await?;
                notes.extend(self.delete_join_tokens().await.context("deleting the join tokens")?);
                if self.directory.tokens().exists() {
                    notes.push(
                        "token and agent-token admit no machine until you set new ones on each server"
                            .to_owned(),
                    );
                }
            }
            _ => {}
        }
        Ok(notes)
    }

    /// The controllers publish `kube-root-ca.crt` by themselves.
    async fn publish_cas(&self) -> Result<()> {
        const NAME: &str = "extension-apiserver-authentication";
        let read = |name: &str| process::text::read(&self.directory.pki().join(name));
        let (ca, front_proxy) = (read("ca.crt")?, read("front-proxy-ca.crt")?);
        // The API servers only ever add to it.
        let data =
            json!({"data": {"client-ca-file": ca.as_str(), "requestheader-client-ca-file": front_proxy}});
        let patched = self.admin.patch::<ConfigMap>(NAMESPACE, NAME, &Patch::Merge(data)).await;
        patched.with_context(|| format!("updating the ConfigMap {NAME}"))?;
        cluster_info::publish(&self.directory, &self.joined_nodes, &self.admin).await?;
        cluster_record::set_ca(&self.ledger.store, &ca).await
    }

    async fn secrets_of_type(&self, namespace: &str, type_: &str) -> Result<Vec<Secret>> {
        let listed = self.admin.list::<Secret>(namespace, &ListParams::fields(format!("type={type_}"))).await;
        Ok(listed.context("listing Secrets")?.items)
    }

    async fn replace_legacy_tokens(&self, key: &SigningKey) -> Result<Vec<String>> {
        let (mut replaced, mut refused) = (Vec::new(), Vec::new());
        for secret in self.secrets_of_type("", "kubernetes.io/service-account-token").await? {
            let (namespace, name) = (secret.metadata.namespace.as_deref(), secret.metadata.name.as_deref());
            let name = format!("{}/{}", namespace.unwrap_or_default(), name.unwrap_or_default());
            let Some(changed) = with_new_token(&secret, key)? else {
                replaced.extend(annotation(&secret, PREVIOUS_TOKEN).map(|_| name));
                continue;
            };
            match optional(self.admin.update(&changed).await) {
                Ok(updated) => replaced.extend(updated.map(|_| name)),
                // It is immutable, or an admission rule protects it.
                Err(error) if [400, 403, 422].contains(&error.code()) => refused.push(name),
                Err(error) => return Err(error).with_context(|| format!("replacing the token in {name}")),
            }
        }
        let notes = [
            (replaced, "these Secrets have new tokens, so replace their copies outside the cluster"),
            (refused, "these Secrets cannot be changed and have invalid tokens, so create them again"),
        ];
        Ok(notes
            .iter()
            .filter(|(all, _)| !all.is_empty())
            .map(|(all, text)| format!("{text}: {}", some_of(all)))
            .collect())
    }

    /// Writes to the store, so that no admission rule or validation keeps an object under the old key.
    async fn encrypt_again(&self) -> Result<()> {
        let (storage, store) = (&self.server.storage, self.server.storage.store());
        store.linearizable().await?;
        let mut writes = FuturesUnordered::new();
        for kv in store.range(&etcd::Range::prefix(format!("{}/", apiserver::storage::ROOT)))?.kvs {
            if !is_unreadable(&kv.value) && storage.is_stale(&kv) {
                storage.wait_out_loss(&kv).await;
                // If another write is first, that one has the new key.
                writes.push(
                    store.put_if(Put::new(kv.key.clone(), kv.value.clone()).lease(kv.lease), kv.mod_revision),
                );
            }
            if writes.len() >= CONCURRENT_REWRITES {
                writes.next().await.transpose()?;
            }
            tokio::task::coop::consume_budget().await;
        }
        while writes.next().await.transpose()?.is_some() {}
        Ok(())
    }

    /// They name the old CA, and a removed server knows their secrets.
    async fn delete_join_tokens(&self) -> Result<Option<String>> {
        let tokens = self.secrets_of_type(NAMESPACE, SECRET_TYPE).await?;
        for name in tokens.iter().filter_map(|secret| secret.metadata.name.as_deref()) {
            optional(self.admin.delete::<Secret>(NAMESPACE, name, &Default::default()).await)?;
        }
        let mut count = tokens.len();
        if self.ledger.is_built_in() {
            count += self.ledger.store.delete(KeyRange::prefix(token::PREFIX)).await?.deleted.len();
        }
        Ok((count > 0)
            .then(|| "the join tokens are deleted; corten token create prints a new one".to_owned()))
    }
}

fn annotation<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    secret.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// `None` if the Secret has no token yet, or one of this key. The claims are those that the token controller would
/// write, and not the old token's, which the Secret's author may have made up.
fn with_new_token(secret: &Secret, key: &SigningKey) -> Result<Option<Secret>> {
    let old = secret
        .data
        .as_ref()
        .and_then(|data| data.get("token"))
        .map(|token| String::from_utf8_lossy(&token.0));
    let is_old = |token: &str| {
        !token.is_empty() && jwt::verify::<IgnoredAny>(token, &[Arc::new(key.public.clone())]).is_err()
    };
    let (Some(old), Some(namespace), Some(name), Some(account), Some(uid)) = (
        old.filter(|token| is_old(token)),
        &secret.metadata.namespace,
        &secret.metadata.name,
        annotation(secret, "kubernetes.io/service-account.name"),
        annotation(secret, "kubernetes.io/service-account.uid"),
    ) else {
        return Ok(None);
    };
    let token = key.sign(&controllers::legacy_token_claims(namespace, name, account, uid))?;
    let mut changed = secret.clone();
    changed.data.get_or_insert_default().insert("token".to_owned(), ByteString(token.into_bytes()));
    changed.metadata.annotations.get_or_insert_default().insert(PREVIOUS_TOKEN.to_owned(), fingerprint(&old));
    Ok(Some(changed))
}
