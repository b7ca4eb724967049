//! The part of a node in a rotation: its pods' tokens, and on a worker also its CA and its certificates.
//!
//! **Invariant.** A worker trusts a new CA only if one that it trusts has signed that, and drops the old one only when
//! its own certificates are from the new one. So the ConfigMap's author can neither take the node over nor cut it off.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::core::v1::{ConfigMap, Node};
use client::{Client, Informer, ListParams, Patch, optional};
use components::certificates::csr::NodeCertificate;
use kubelet::TokenRenewal;
use machine::certificates::succession;
use pki::bundle;
use pki::issue::CertKeyPair;
use pki::layout::CA;
use pki::store::signed_by;
use process::text;
use process::world::World;
use replication::rotation_record::{ANNOUNCEMENT, Phase, Rotation, Scope};
use serde::{Deserialize, Serialize};
use settings::Directory;
use settings::data_dir::node_conf;
use settings::join_token::NAMESPACE;
use settings::problems::{Problem, Problems};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tree::json;

use super::new_keys::NewKeys;
use super::plan::node_report;

/// On the Node: the phase that it has finished.
pub(super) const REPORT_ANNOTATION: &str = "corten.dev/key-rotation";
/// The key's suffix is the version of the format.
const KEY: &str = "announcement.v1";
const SUBJECT: &str = "key rotation on this node";
/// A client looks at its certificate files every ten seconds, and goes on with the old ones until then.
const CLIENT_RELOAD: Duration = Duration::from_secs(11);
const SIGNING_TIMEOUT: Duration = Duration::from_secs(120);
/// A token that cannot be renewed, as that of a deleted account, must not hold up the others. If it is still in use,
/// the servers see that.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);
const TOKEN_POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Announcement {
    id: String,
    phase: Phase,
    scope: Scope,
    /// The new CA's certificate, and its cross certificate.
    ca: Option<(String, String)>,
}

impl Announcement {
    pub fn of(rotation: &Rotation, keys: &NewKeys) -> Announcement {
        let ca = keys.cas.get(CA.name).map(|(certificate, _)| certificate.clone());
        let ca = ca.zip(keys.cross_certificate.clone());
        Announcement { id: rotation.id.clone(), phase: rotation.phase, scope: rotation.scope, ca }
    }

    pub async fn publish(&self, admin: &Client) -> Result<()> {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": ANNOUNCEMENT},
            "data": {(KEY): serde_json::to_string(self)?}});
        let patch = Patch::Apply { object, field_manager: "corten".to_owned(), force: true };
        let applied = admin.patch::<ConfigMap>(NAMESPACE, ANNOUNCEMENT, &patch).await;
        applied.map(drop).with_context(|| format!("applying the ConfigMap {ANNOUNCEMENT}"))
    }

    pub async fn withdraw(admin: &Client) -> Result<()> {
        optional(admin.delete::<ConfigMap>(NAMESPACE, ANNOUNCEMENT, &Default::default()).await)?;
        Ok(())
    }
}

pub struct NodeKeys {
    pub directory: Directory,
    pub node_name: String,
    pub client: Client,
    pub tokens: TokenRenewal,
    /// A worker's client and serving certificate. A server issues its own.
    pub certificates: Option<[NodeCertificate; 2]>,
    pub world: World,
}

impl NodeKeys {
    /// Runs until shutdown.
    pub async fn follow(self: Arc<Self>, shutdown: CancellationToken) {
        let own = ListParams::fields(format!("metadata.name={ANNOUNCEMENT}"));
        let maps: Informer<ConfigMap> =
            Informer::new(self.client.clone(), NAMESPACE, own, self.world.entropy.clone());
        let (changed, problems) = (Arc::new(Notify::new()), Problems::of(&self.directory));
        let sender = changed.clone();
        maps.add_handler(move |_| sender.notify_one());
        let work = async {
            loop {
                changed.notified().await;
                let map = maps.store().get(NAMESPACE, ANNOUNCEMENT);
                let done = match map.as_ref().and_then(|map| map.data.as_ref()?.get(KEY)) {
                    Some(announcement) => self.carry_out(announcement, &shutdown).await,
                    None => Ok(()),
                };
                let Err(error) = done else {
                    problems.clear(SUBJECT);
                    continue;
                };
                let remedy =
                    "it is tried again; corten certificate rotate --skip NODE goes on without this node";
                problems.report(&Problem::warning(SUBJECT, format!("{error:#}"), remedy));
                sleep(RETRY_INTERVAL).await;
                changed.notify_one();
            }
        };
        tokio::select! {
            biased;
            () = maps.run(shutdown.clone()) => {}
            () = work => {}
        }
    }

    async fn carry_out(&self, announcement: &str, shutdown: &CancellationToken) -> Result<()> {
        let announcement: Announcement =
            serde_json::from_str(announcement).context("reading the announcement")?;
        let Announcement { id, phase, scope, .. } = &announcement;
        let report = node_report(id, *phase);
        let node = self.client.get::<Node>("", &self.node_name).await.context("reading the Node")?;
        if node.metadata.annotations.is_some_and(|all| all.get(REPORT_ANNOTATION) == Some(&report)) {
            return Ok(());
        }
        if *phase == Phase::Renew && scope.service_account_key {
            self.renew_tokens().await;
        }
        if let Some(certificates) = &self.certificates {
            self.update_worker(&announcement, certificates, shutdown).await?;
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": {(REPORT_ANNOTATION): report}}}));
        self.client.patch::<Node>("", &self.node_name, &patch).await.map(drop).context("annotating the Node")
    }

    async fn renew_tokens(&self) {
        self.tokens.begin();
        let renewed = async {
            while !self.tokens.advance() {
                sleep(TOKEN_POLL_INTERVAL).await;
            }
        };
        if timeout(TOKEN_TIMEOUT, renewed).await.is_err() {
            tracing::warn!("some pods still have tokens of the old key; their renewal goes on");
        }
    }

    async fn update_worker(
        &self,
        Announcement { phase, scope, ca, .. }: &Announcement,
        certificates: &[NodeCertificate; 2],
        shutdown: &CancellationToken,
    ) -> Result<()> {
        let (pki, [client_certificate, _]) = (self.directory.pki(), certificates);
        let renew = async |certificate: &NodeCertificate| {
            let renewed = timeout(SIGNING_TIMEOUT, certificate.renew(&self.client, shutdown)).await;
            renewed.ok().context("the node's CSR was not approved: see kubectl get csr")?
        };
        let Some((ca, cross)) = ca else {
            for certificate in certificates.iter().filter(|_| *phase == Phase::Renew && scope.certificates) {
                renew(certificate).await?;
            }
            return Ok(());
        };
        let ca = verified_successor(&text::read(&self.directory.authority())?, ca, cross)?;
        succession::trust_ca(&pki, CA.name, &ca)?;
        let is_new = |certificate: &NodeCertificate| {
            text::read(&certificate.current()).map(|own| signed_by(&own, &ca))
        };
        // A node that has just joined may have missed the phase for this.
        let mut must_reload = *phase == Phase::Renew;
        for certificate in certificates.iter().filter(|_| *phase >= Phase::Renew) {
            if !is_new(certificate).unwrap_or(false) {
                renew(certificate).await?;
                ensure!(is_new(certificate)?, "the node's new certificate is from the old CA");
                must_reload = true;
            }
        }
        if must_reload {
            sleep(CLIENT_RELOAD).await;
        }
        if *phase >= Phase::Retire {
            succession::drop_other_cas(&pki, CA.name, &ca)?;
        }
        self.update_node_conf(client_certificate)
    }

    /// A start takes the CA from it, and a certificate that lasts longer than the node's.
    fn update_node_conf(&self, client_certificate: &NodeCertificate) -> Result<()> {
        let (file, both) = (self.directory.node_conf(), text::read(&client_certificate.current())?);
        let saved = node_conf::read(&text::read(&file)?)?;
        let key = both.rfind("-----BEGIN ").map(|start| both[start..].to_owned());
        let own = CertKeyPair {
            certificate: bundle::split(&both).concat(),
            key: key.context("the node has no key")?,
        };
        let text =
            node_conf::render(&saved.server, &saved.node, &text::read(&self.directory.authority())?, &own);
        pki::file::write_file(&file, text.as_bytes(), 0o600)
    }
}

/// The first certificate of `ca`, if it is trusted already, or the cross certificate leads to it from one that is.
fn verified_successor(trusted: &str, ca: &str, cross: &str) -> Result<String> {
    let ca = bundle::split(ca).into_iter().next().unwrap_or_default();
    let cross = bundle::split(cross).into_iter().next().unwrap_or_default();
    let is_vouched_for =
        bundle::is_ca(&cross) && bundle::has_signed(trusted, &cross) && bundle::has_key_of(&cross, &ca);
    ensure!(
        bundle::has_key_of(trusted, &ca) || (is_vouched_for && signed_by(&ca, &ca)),
        "the new CA is not signed by one that this node trusts"
    );
    Ok(ca)
}

#[cfg(test)]
mod tests {
    use pki::issue::{CertificateAuthority, Subject};

    use super::*;

    #[test]
    fn only_the_successor_of_a_trusted_ca_is_taken() {
        let now = "2027-01-01T00:00:00Z".parse().unwrap();
        let [own, other] = [(); 2].map(|()| CertificateAuthority::new("kubernetes", None, now).unwrap());
        let [(next, cross), (foreign, foreign_cross)] =
            [&own, &other].map(|ca| ca.successor("next", now).unwrap());
        let (trusted, next, foreign) =
            (&own.pair.certificate, &next.pair.certificate, &foreign.pair.certificate);
        // What a CSR gets, and a CA with its key.
        let leaf = own.sign(&Subject::client("next", &[]), now).unwrap();
        let of_leaf = CertificateAuthority::new("next", Some(&leaf.key), now).unwrap().pair.certificate;
        let taken = verified_successor(trusted, &format!("{next}{foreign}"), &cross).unwrap();
        assert_eq!(bundle::split(&taken), bundle::split(next));
        assert!(verified_successor(next, next, "").is_ok());
        let both = format!("{cross}{foreign_cross}");
        for (ca, cross) in
            [(foreign, &foreign_cross), (foreign, &both), (&of_leaf, &leaf.certificate), (&cross, &cross)]
        {
            assert!(verified_successor(trusted, ca, cross).is_err());
        }
        assert!(
            verified_successor(next, trusted, &cross).is_err()
                && verified_successor(trusted, "", "").is_err()
        );
    }
}
