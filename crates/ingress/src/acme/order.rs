//! Takes one order through the ACME protocol. The record has the order and its key before the server can issue
//! anything, so any server can resume it.

use std::collections::BTreeMap;
use std::time::Duration;

use api::ByteString;
use api::core::v1::Secret;
use client::{BoxError, Client};
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, Identifier,
    Key, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject as _;

use super::certificate::{Certificate, Leaf};
use super::challenges::Challenges;
use super::record::{PendingOrder, StoredRecord};
use super::transport::Transport;
use super::{Config, NAMESPACE};

/// The Secret with the account's key, which is in PEM under `tls.key`.
const ACCOUNT: &str = "corten-acme-account";
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(90));
/// Orders are made one at a time, so none may hang.
const TIMEOUT: Duration = Duration::from_secs(300);
const MALFORMED: &str = "urn:ietf:params:acme:error:malformed";
const NO_HTTP_01: &str = "the server does not offer HTTP-01";

/// One try at an order. If it fails, the record keeps the order unless nothing can come of it.
pub struct Attempt<'a> {
    pub config: &'a Config,
    pub client: &'a Client,
    pub transport: &'a Transport,
    pub challenges: &'a Challenges,
    pub stored: &'a mut StoredRecord,
    /// The Secret that the certificate is for.
    pub secret: &'a str,
    pub replaces: Option<CertificateIdentifier<'static>>,
    pub now: i64,
}

impl Attempt<'_> {
    pub async fn run(mut self) -> Result<(Certificate, Leaf), BoxError> {
        let result = tokio::time::timeout(TIMEOUT, self.complete()).await;
        result.unwrap_or_else(|_| Err("the server does not respond".into()))
    }

    async fn complete(&mut self) -> Result<(Certificate, Leaf), BoxError> {
        let account = account(self.config, self.client, self.transport).await?;
        let (mut order, key) = match self.stored.record.order.clone() {
            Some(pending) => (self.resume(&account, pending.url).await?, pending.key),
            None => (self.place(&account).await?, crate::new_key()?.serialize_pem()),
        };
        self.stored.record.begin(PendingOrder {
            secret: self.secret.to_owned(),
            url: order.url().to_owned(),
            attempted: self.now,
            key: key.clone(),
            challenges: challenge_responses(&mut order).await?,
        });
        self.stored.save(self.client).await?;

        let result = self.download(&mut order, &key).await;
        if order.state().status == OrderStatus::Valid && self.transport.is_refused() {
            self.stored.record.order = None;
        } else if result.is_err() && !self.transport.is_busy() && is_invalid(&mut order).await {
            self.stored.record.order = None;
            if let Some(problem) = failed_challenge(&mut order).await {
                return Err(problem.into());
            }
        }
        let certificate = Certificate { chain: result?, key };
        let leaf =
            certificate.check(&self.stored.record.hosts).inspect_err(|_| self.stored.record.order = None)?;
        Ok((certificate, leaf))
    }

    async fn place(&self, account: &Account) -> Result<Order, Error> {
        let names = Vec::from_iter(self.stored.record.hosts.iter().cloned().map(Identifier::Dns));
        if let Some(replaced) = self.replaces.clone() {
            // This fails without RFC 9773, and for a certificate that another order or account has a claim to.
            match account.new_order(&NewOrder::new(&names).replaces(replaced)).await {
                Err(error) if !self.transport.is_busy() => {
                    tracing::debug!("ordering a replacement for {}: {error}", self.secret);
                }
                result => return result,
            }
        }
        account.new_order(&NewOrder::new(&names)).await
    }

    async fn resume(&mut self, account: &Account, url: String) -> Result<Order, Error> {
        let result = account.order(url).await;
        // This is how step-ca says that it has no such order.
        let is_unknown = matches!(&result, Err(Error::Api(it)) if it.r#type.as_deref() == Some(MALFORMED));
        if is_unknown || self.transport.is_refused() {
            self.stored.record.order = None;
        }
        result
    }

    /// Does the steps that the order still needs, and returns the chain.
    async fn download(&self, order: &mut Order, key: &str) -> Result<String, BoxError> {
        if order.state().status == OrderStatus::Pending {
            self.challenges.publish(self.stored.key()).await?;
            let mut authorizations = order.authorizations();
            while let Some(mut authorization) = authorizations.next().await.transpose()? {
                if authorization.status == AuthorizationStatus::Pending {
                    let mut challenge = authorization.challenge(ChallengeType::Http01).ok_or(NO_HTTP_01)?;
                    if challenge.status == ChallengeStatus::Pending {
                        challenge.set_ready().await?;
                    }
                }
            }
            order.poll_ready(&POLLING).await?;
        }
        if order.state().status == OrderStatus::Ready {
            let mut params = rcgen::CertificateParams::new(Vec::from_iter(self.stored.record.hosts.clone()))?;
            params.distinguished_name = rcgen::DistinguishedName::new();
            order.finalize_csr(params.serialize_request(&rcgen::KeyPair::from_pem(key)?)?.der()).await?;
        }
        if order.state().status == OrderStatus::Invalid {
            return Err("the order is invalid".into());
        }
        Ok(order.poll_certificate(&POLLING).await?)
    }
}

async fn is_invalid(order: &mut Order) -> bool {
    order.state().status == OrderStatus::Invalid
        || order.refresh().await.is_ok_and(|state| state.status == OrderStatus::Invalid)
}

/// By token.
async fn challenge_responses(order: &mut Order) -> Result<BTreeMap<String, String>, BoxError> {
    let mut responses = BTreeMap::new();
    if order.state().status != OrderStatus::Pending {
        return Ok(responses);
    }
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::Http01).ok_or(NO_HTTP_01)?;
            responses.insert(challenge.token.clone(), challenge.key_authorization().as_str().to_owned());
        }
    }
    Ok(responses)
}

/// What the server says about the first host that it could not validate.
async fn failed_challenge(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose().ok()? {
        let state = authorization.refresh().await.ok()?;
        if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            return Some(format!("{problem} (the host's port 80 must lead to a server)"));
        }
    }
    None
}

/// Registering a key again returns its account, so only the key is stored. It agrees to the server's terms.
async fn account(config: &Config, client: &Client, transport: &Transport) -> Result<Account, BoxError> {
    let (namespace, name) = (NAMESPACE, ACCOUNT);
    let secret = match client.get::<Secret>(namespace, name).await {
        Err(error) if error.is_not_found() => {
            let key = ByteString(crate::new_key()?.serialize_pem().into_bytes());
            let mut secret =
                Secret { data: Some(ordered::btree_map([("tls.key".into(), key)])), ..Secret::default() };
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
    let builder = Account::builder_with_http(Box::new(transport.clone()));
    let (account, _) = builder.create_from_key(key, config.server.clone()).await?;
    account.update_contacts(&[&format!("mailto:{}", config.email)]).await?;
    Ok(account)
}
