//! A pod's service account as a provider with `tokenAttributes` sees it.

use std::collections::BTreeMap;
use std::time::Duration;

use api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use api::core::v1::{Pod, ServiceAccount};
use client::Client;

use super::config::{TokenAttributes, TokenCacheType};
use crate::images::origins::Grant;
use crate::pod::spec;

const TOKEN_SECONDS: i64 = 3600;

/// Credentials are shared only between pods for which this is equal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Account {
    name: String,
    /// `NAMESPACE/NAME/UID`
    id: String,
    /// The annotations that the provider asks for.
    pub annotations: BTreeMap<String, String>,
    /// The pod's UID with the cache type `Token`, because a token is bound to its pod.
    pod: Option<String>,
}

pub fn name_of(pod: &Pod) -> Option<&str> {
    spec::spec(pod).service_account_name.as_deref().filter(|name| !name.is_empty())
}

impl Account {
    /// `None` if the service account lacks a required annotation.
    pub async fn read(
        client: &Client,
        pod: &Pod,
        name: &str,
        requested: &TokenAttributes,
    ) -> Result<Option<Account>, String> {
        let found = client.get::<ServiceAccount>(spec::namespace(pod), name).await;
        let metadata =
            found.map_err(|e| format!("reading the service account {name}: {}", e.chain()))?.metadata;
        let mut annotations = metadata.annotations.unwrap_or_default();
        let required = &requested.required_service_account_annotation_keys;
        annotations.retain(|key, _| {
            required.contains(key) || requested.optional_service_account_annotation_keys.contains(key)
        });
        Ok(required.iter().all(|key| annotations.contains_key(key)).then(|| Account {
            name: name.to_owned(),
            id: format!("{}/{name}/{}", spec::namespace(pod), metadata.uid.unwrap_or_default()),
            annotations,
            pod: (requested.cache_type == TokenCacheType::Token).then(|| spec::uid(pod).to_owned()),
        }))
    }

    /// An image that was pulled for a service account is open to that account's pods. The prefix cannot occur
    /// in a Secret's grant.
    pub fn grant(&self) -> Grant {
        let id = format!("serviceaccount:{}", self.id);
        Grant { secret: id.clone(), hash: id }
    }

    /// Requests a token that is bound to the pod. Also returns how long it may be used.
    pub async fn token(
        &self,
        client: &Client,
        pod: &Pod,
        audience: &str,
    ) -> Result<(String, Duration), String> {
        let spec = TokenRequestSpec {
            attestations: None,
            audiences: Some(vec![audience.to_owned()]),
            expiration_seconds: Some(TOKEN_SECONDS),
            bound_object_ref: Some(BoundObjectReference {
                api_version: Some("v1".into()),
                kind: Some("Pod".into()),
                name: Some(spec::name(pod).into()),
                uid: Some(spec::uid(pod).into()),
            }),
        };
        let request = TokenRequest { spec: Some(spec), ..TokenRequest::default() };
        let response = client.create_subresource::<ServiceAccount, _, _>(
            spec::namespace(pod),
            &self.name,
            "token",
            &request,
        );
        let response: TokenRequest =
            response.await.map_err(|e| format!("requesting a token: {}", e.chain()))?;
        let token = response
            .status
            .and_then(|status| status.token)
            .ok_or("the TokenRequest's response has no token")?;
        let seconds = response.spec.and_then(|spec| spec.expiration_seconds).unwrap_or(TOKEN_SECONDS);
        Ok((token, Duration::from_secs(u32::try_from(seconds).unwrap_or_default().into()) * 4 / 5))
    }
}
