//! Takes one order through the ACME protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::ByteString;
use api::core::v1::Secret;
use client::{BoxError, Client};
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, Key, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;

use super::Config;
use super::transport::Transport;
use crate::data_plane::Routing;

/// The Secret with the account's key, which is in PEM under `tls.key`.
const ACCOUNT: (&str, &str) = ("kube-system", "corten-acme-account");
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(90));
/// Orders are made one at a time, so none may hang.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Both in PEM.
pub struct Certificate {
    pub chain: String,
    pub key: String,
}

pub async fn order(
    config: &Config,
    client: &Client,
    routing: &Routing,
    hosts: &BTreeSet<String>,
) -> Result<Certificate, BoxError> {
    let mut tokens = Vec::new();
    let work = async {
        let names = Vec::from_iter(hosts.iter().cloned().map(Identifier::Dns));
        let mut order = account(config, client).await?.new_order(&NewOrder::new(&names)).await?;
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status == AuthorizationStatus::Pending {
                let mut challenge = authorization
                    .challenge(ChallengeType::Http01)
                    .ok_or("the server does not offer HTTP-01")?;
                routing.set_challenge(&challenge.token, Some(challenge.key_authorization().as_str()));
                tokens.push(challenge.token.clone());
                challenge.set_ready().await?;
            }
        }
        match order.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => {}
            result => {
                let general =
                    || result.map_or_else(|error| error.to_string(), |_| "the order is invalid".to_owned());
                return Err(failed_challenge(&mut order).await.unwrap_or_else(general).into());
            }
        }
        let key = order.finalize().await?;
        Ok(Certificate { chain: order.poll_certificate(&POLLING).await?, key })
    };
    let result = tokio::time::timeout(TIMEOUT, work)
        .await
        .unwrap_or_else(|_| Err("the server does not respond".into()));
    tokens.iter().for_each(|token| routing.set_challenge(token, None));
    result
}

/// What the server says about the first host that it could not validate.
async fn failed_challenge(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose().ok()? {
        let state = authorization.refresh().await.ok()?;
        if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            return Some(format!("{problem} (the host's port 80 must lead to the server)"));
        }
    }
    None
}

/// Registering a key again returns its account, so only the key is stored. It agrees to the server's terms.
async fn account(config: &Config, client: &Client) -> Result<Account, BoxError> {
    let (namespace, name) = ACCOUNT;
    let secret = match client.get::<Secret>(namespace, name).await {
        Err(error) if error.is_not_found() => {
            let key = ByteString(rcgen::KeyPair::generate()?.serialize_pem().into_bytes());
            let mut secret =
                Secret { data: Some(BTreeMap::from([("tls.key".into(), key)])), ..Secret::default() };
            (secret.metadata.namespace, secret.metadata.name) = (Some(namespace.into()), Some(name.into()));
            client.create(&secret).await
        }
        found => found,
    };
    let data = secret
        .map_err(|error| format!("the Secret {namespace}/{name}: {}", error.chain()))?
        .data
        .unwrap_or_default();
    let der = data.get("tls.key").and_then(|pem| PrivatePkcs8KeyDer::from_pem_slice(&pem.0).ok());
    let key = der.and_then(|der| Some((Key::from_pkcs8_der(der.clone_key()).ok()?, der.into())));
    let key = key.ok_or_else(|| {
        format!("the Secret {namespace}/{name} has no P-256 key; delete it to get a new account")
    })?;
    let builder = Account::builder_with_http(Box::new(Transport::new(config)?));
    let (account, _) = builder.create_from_key(key, config.server.clone()).await?;
    account.update_contacts(&[&format!("mailto:{}", config.email)]).await?;
    Ok(account)
}
