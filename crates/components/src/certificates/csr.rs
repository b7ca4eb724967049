//! The certificates that a kubelet requests and renews through CertificateSigningRequests (KEP-266, "TLS
//! bootstrapping"), as client-go's certificate manager does. Each CSR must be approved and signed. File names
//! are upstream's.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use api::core::v1::ObjectReference;
use api::meta::v1::ObjectMeta;
use apimachinery::clock::Backoff;
use client::{Access, Client, EventType, Informer, ListParams, Recorder, Secret};
use jiff::{SignedDuration, Timestamp};
use pki::file::write_file;
use pki::issue::{BACKDATE_SECONDS, CertKeyPair, new_key};
use pki::plan::{CertificateInfo, parse_certificate};
use process::world::World;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};
use tasks::Tasks;
use tokio_util::sync::CancellationToken;

use super::metrics::RenewalMetrics;

/// The signer of kubelet serving certificates.
const SERVING: &str = "kubernetes.io/kubelet-serving";
const CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// How long to wait for a CSR to be approved and signed before creating another, as upstream.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The initial and the maximum back-off after a failed request.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(300));
/// Renewal happens at a random point between these percentages of a certificate's lifetime, as upstream.
const RENEW_BETWEEN_PERCENT: [i64; 2] = [70, 90];
/// The longest sleep, since the clock may be set or the machine suspended meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// What a certificate is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Authenticates the kubelet to the API server.
    Client,
    /// The kubelet's serving certificate, for this host name and these IP addresses.
    Serving(String, Vec<IpAddr>),
    /// The same for all addresses of a Node. A certificate that lacks one is replaced at once.
    ServingAll { names: Vec<String>, addresses: Vec<IpAddr> },
}

impl Purpose {
    fn signer(&self) -> &'static str {
        match self {
            Purpose::Client => CLIENT,
            Purpose::Serving(..) | Purpose::ServingAll { .. } => SERVING,
        }
    }

    fn usage(&self) -> &'static str {
        match self {
            Purpose::Client => "client auth",
            Purpose::Serving(..) | Purpose::ServingAll { .. } => "server auth",
        }
    }

    /// The prefix of its file names.
    fn prefix(&self) -> &'static str {
        match self {
            Purpose::Client => "kubelet-client",
            Purpose::Serving(..) | Purpose::ServingAll { .. } => "kubelet-server",
        }
    }

    /// Its name in logs and events.
    fn word(&self) -> &'static str {
        match self {
            Purpose::Client => "client",
            Purpose::Serving(..) | Purpose::ServingAll { .. } => "serving",
        }
    }

    fn is_met_by(&self, facts: &CertificateInfo) -> bool {
        match self {
            Purpose::Client => true,
            Purpose::Serving(_, addresses) => addresses.iter().all(|it| facts.addresses.contains(it)),
            Purpose::ServingAll { names, addresses } => {
                names.iter().all(|name| facts.names.contains(name))
                    && addresses.iter().all(|address| facts.addresses.contains(address))
            }
        }
    }

    fn names(&self) -> Result<Vec<SanType>> {
        Ok(match self {
            Purpose::Client => Vec::new(),
            Purpose::Serving(name, addresses) => {
                let addresses = addresses.iter().copied().map(SanType::IpAddress);
                std::iter::once(SanType::DnsName(name.as_str().try_into()?)).chain(addresses).collect()
            }
            Purpose::ServingAll { names, addresses } => {
                let names = names.iter().map(|name| name.as_str().try_into().map(SanType::DnsName));
                names
                    .chain(addresses.iter().map(|it| Ok(SanType::IpAddress(*it))))
                    .collect::<Result<_, _>>()?
            }
        })
    }
}

/// Stores and renews one of a node's certificates.
pub struct NodeCertificate {
    /// Holds the current and all earlier certificates, each in one file with its key.
    directory: PathBuf,
    node: String,
    purpose: Purpose,
    world: World,
}

impl NodeCertificate {
    pub fn new(directory: PathBuf, node: &str, purpose: Purpose, world: World) -> NodeCertificate {
        NodeCertificate { directory, node: node.to_owned(), purpose, world }
    }

    /// The symlink to the newest file, which holds the certificate and then its key.
    pub fn current(&self) -> PathBuf {
        self.directory.join(format!("{}-current.pem", self.purpose.prefix()))
    }

    /// Stores a certificate from another source, unless the stored one is better: one that covers the node IP
    /// wins, and then one that expires later. Returns whether a certificate is stored now.
    pub fn offer(&self, given: Option<&CertKeyPair>) -> Result<bool> {
        let worth =
            |pem: &str| parse_certificate(pem).map(|facts| (self.purpose.is_met_by(&facts), facts.not_after));
        let kept = std::fs::read_to_string(self.current()).ok().and_then(|pem| worth(&pem));
        match given {
            Some(pair) if worth(&pair.certificate) > kept => self.keep(pair).map(|()| true),
            _ => Ok(kept.is_some()),
        }
    }

    /// Switches `access` to the stored certificate, after offering its own as the initial one.
    pub fn adopt(&self, mut access: Access) -> Result<Access> {
        let given = bytes(access.client_certificate.as_ref())?.zip(bytes(access.client_key.as_ref())?);
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let given =
            given.map(|(certificate, key)| CertKeyPair { certificate: text(certificate), key: text(key) });
        if !self.offer(given.as_ref())? {
            bail!(
                "rotateCertificates needs a kubeconfig with a client certificate, or --bootstrap-kubeconfig"
            );
        }
        let current = Some(Secret::File(self.current()));
        (access.client_certificate, access.client_key) = (current.clone(), current);
        // The certificate takes precedence over a credential plugin.
        access.plugin = None;
        Ok(access)
    }

    /// Renews the certificate until shutdown. Its users reload the file when it changes.
    pub fn start_rotation(self, client: Client, metrics: RenewalMetrics, tasks: &Tasks) {
        let name = format!("{}-certificate", self.purpose.word());
        tasks.vital(&name, self.rotate(client, metrics, tasks.named(&name)));
    }

    async fn rotate(self, client: Client, metrics: RenewalMetrics, tasks: Tasks) {
        let shutdown = tasks.shutdown().clone();
        metrics.record(&self.purpose, self.current(), 0);
        let clock = self.world.clock.clone();
        let events = Recorder::start(client.clone(), "kubelet", &self.node, clock, &tasks);
        let (mut backoff, purpose) = (BACKOFF, self.purpose.word());
        // Only until the first renewal: a signer may leave names out.
        let mut checks_names = matches!(self.purpose, Purpose::ServingAll { .. });
        loop {
            let kept = std::fs::read_to_string(self.current()).ok().and_then(|pem| parse_certificate(&pem));
            let kept = kept.filter(|facts| !checks_names || self.purpose.is_met_by(facts));
            let mut random = [0; 8];
            self.world.entropy.fill(&mut random);
            let at = kept.map_or(Timestamp::UNIX_EPOCH, |facts| deadline(&facts, u64::from_le_bytes(random)));
            tracing::debug!(%at, purpose, "scheduled a certificate renewal");
            while self.world.clock.now() < at {
                let left = Duration::try_from(at.duration_since(self.world.clock.now())).unwrap_or_default();
                if !sleep(left.min(CHECK_INTERVAL), &shutdown).await {
                    return;
                }
            }
            match self.renew(&client, &shutdown).await {
                Ok(()) => {
                    tracing::info!(node = self.node, purpose, "renewed a certificate");
                    (backoff, checks_names) = (BACKOFF, false);
                }
                Err(error) => {
                    if shutdown.is_cancelled() {
                        return;
                    }
                    metrics.record(&self.purpose, self.current(), 1);
                    let message = format!("renewing the {purpose} certificate: {error:#}");
                    tracing::error!(node = self.node, "{message}");
                    events.record(self.reference(), EventType::Warning, "FailedCertificateRenewal", message);
                    if !sleep(backoff.next_without_jitter(), &shutdown).await {
                        return;
                    }
                }
            }
        }
    }

    /// The Node reference for events. As in upstream's kubelet, the UID is the node name.
    fn reference(&self) -> ObjectReference {
        ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(self.node.clone()),
            uid: Some(self.node.clone()),
            ..ObjectReference::default()
        }
    }

    /// Creates one CSR, waits for its certificate and stores that.
    pub async fn renew(&self, client: &Client, shutdown: &CancellationToken) -> Result<()> {
        let key = new_key()?;
        self.keep(&self.request(client, &key, shutdown).await?)
    }

    /// Creates one CSR for this key, and waits for its certificate.
    pub async fn request(
        &self,
        client: &Client,
        key: &KeyPair,
        shutdown: &CancellationToken,
    ) -> Result<CertKeyPair> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        params.distinguished_name.push(DnType::CommonName, format!("system:node:{}", self.node));
        params.subject_alt_names = self.purpose.names().context("adding the node's name to the CSR")?;
        let request = params.serialize_request(key).and_then(|request| request.pem());
        let request = CertificateSigningRequest {
            metadata: ObjectMeta { generate_name: Some("csr-".to_owned()), ..ObjectMeta::default() },
            spec: CertificateSigningRequestSpec {
                request: api::ByteString(request.context("encoding the CSR")?.into_bytes()),
                signer_name: self.purpose.signer().to_owned(),
                usages: Some(vec!["digital signature".to_owned(), self.purpose.usage().to_owned()]),
                ..CertificateSigningRequestSpec::default()
            },
            status: None,
        };
        let made = client.create(&request).await.context("creating the CSR")?;
        let name = made.metadata.name.unwrap_or_default();
        tracing::warn!(request = name, "waiting for a certificate: the CSR must be approved and signed");
        let signed = tokio::time::timeout(SIGNING_TIMEOUT, self.signed(client, &name, shutdown)).await;
        let certificate = match signed {
            Ok(certificate) => certificate.with_context(|| format!("certificate request {name}"))?,
            Err(_) => bail!("certificate request {name} was not signed within {SIGNING_TIMEOUT:?}"),
        };
        let certificate = String::from_utf8(certificate).context("the certificate is not valid PEM")?;
        if parse_certificate(&certificate).is_none() {
            bail!("certificate request {name} holds an invalid certificate");
        }
        Ok(CertKeyPair { certificate, key: key.serialize_pem() })
    }

    /// Waits until the CSR is signed or denied.
    async fn signed(&self, client: &Client, name: &str, shutdown: &CancellationToken) -> Result<Vec<u8>> {
        let own = ListParams::fields(format!("metadata.name={name}"));
        let requests: Informer<CertificateSigningRequest> =
            Informer::new(client.clone(), "", own, self.world.entropy.clone());
        let (sender, mut outcomes) = tokio::sync::mpsc::unbounded_channel();
        requests.add_handler(move |event| {
            if let Some(outcome) = outcome(event.object()) {
                let _ = sender.send(outcome);
            }
        });
        tokio::select! {
            biased;
            () = requests.run(shutdown.clone()) => bail!("the kubelet is shutting down"),
            outcome = outcomes.recv() => Ok(outcome.context("watching the CSR")??),
        }
    }

    /// Writes the certificate and key to a new file, and points the symlink at it.
    fn keep(&self, pair: &CertKeyPair) -> Result<()> {
        std::fs::create_dir_all(&self.directory)
            .with_context(|| format!("creating {}", self.directory.display()))?;
        let now = self.world.clock.now();
        // With nanoseconds, since two may arrive within one second.
        let (second, rest) = (now.strftime("%Y-%m-%d-%H-%M-%S"), now.subsec_nanosecond());
        let name = format!("{}-{second}.{rest:09}.pem", self.purpose.prefix());
        let text = format!("{}\n{}", pair.certificate.trim_end(), pair.key);
        write_file(&self.directory.join(&name), text.as_bytes(), 0o600)?;
        let link = self.directory.join(format!("{}-current.pem.new", self.purpose.prefix()));
        match std::fs::remove_file(&link) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("removing {}", link.display()));
            }
            _ => {}
        }
        symlink(&name, &link)
            .and_then(|()| std::fs::rename(&link, self.current()))
            .with_context(|| format!("writing {}", self.current().display()))
    }
}

/// Sleeps, and returns `false` on shutdown.
async fn sleep(time: Duration, shutdown: &CancellationToken) -> bool {
    tokio::select! {
        biased;
        () = shutdown.cancelled() => false,
        () = tokio::time::sleep(time) => true,
    }
}

/// When to renew. `random`, uniform over 64 bits, adds jitter, so that kubelets created together do not renew
/// together.
fn deadline(facts: &CertificateInfo, random: u64) -> Timestamp {
    let whole = (facts.not_after - facts.not_before).max(0);
    // Otherwise a short-lived certificate would be renewed at once.
    let backdated = if whole > BACKDATE_SECONDS { BACKDATE_SECONDS } else { 0 };
    let life = whole - backdated;
    let [from, to] = RENEW_BETWEEN_PERCENT;
    let spread = life * (to - from) / 100;
    let chosen = i64::try_from((u128::from(random) * u128::from(spread.unsigned_abs())) >> 64).unwrap_or(0);
    let after = SignedDuration::from_secs(life * from / 100 + chosen);
    let begin = Timestamp::from_second(facts.not_before + backdated).unwrap_or(Timestamp::UNIX_EPOCH);
    begin.checked_add(after).unwrap_or(Timestamp::MAX)
}

/// The condition of a CSR that was denied or has failed.
#[derive(Debug, thiserror::Error)]
#[error("{condition}: {reason}: {message}")]
struct Refusal {
    condition: String,
    reason: String,
    message: String,
}

/// The issued certificate, or why there is none; `None` while the CSR is pending.
fn outcome(request: &CertificateSigningRequest) -> Option<Result<Vec<u8>, Refusal>> {
    let status = request.status.as_ref()?;
    let conditions = status.conditions.as_deref().unwrap_or_default();
    let is = |type_: &str| conditions.iter().find(|c| c.type_ == type_ && c.status == "True");
    if let Some(refused) = is("Denied").or_else(|| is("Failed")) {
        return Some(Err(Refusal {
            condition: refused.type_.clone(),
            reason: refused.reason.clone().unwrap_or_default(),
            message: refused.message.clone().unwrap_or_default(),
        }));
    }
    is("Approved")?;
    let certificate = status.certificate.as_ref().filter(|certificate| !certificate.0.is_empty())?;
    Some(Ok(certificate.0.clone()))
}

/// The content of an inline secret or of its file.
pub fn bytes(secret: Option<&Secret>) -> Result<Option<Vec<u8>>> {
    match secret {
        None => Ok(None),
        Some(Secret::Inline(bytes)) => Ok(Some(bytes.clone())),
        Some(Secret::File(path)) => {
            std::fs::read(path).map(Some).with_context(|| format!("reading {}", path.display()))
        }
    }
}

#[cfg(test)]
mod tests {
    use api::certificates::v1::{CertificateSigningRequestCondition, CertificateSigningRequestStatus};

    use super::*;

    #[test]
    fn renewal_comes_late_in_the_life() {
        let facts = CertificateInfo { not_before: 1000, not_after: 2000, names: vec![], addresses: vec![] };
        for (random, expect) in [(0, 1790), (1 << 63, 1860), (u64::MAX, 1929)] {
            assert_eq!(deadline(&facts, random).as_second(), expect, "{random}");
        }
    }

    #[test]
    fn a_certificate_for_the_nodes_address_is_better_than_one_that_lasts_longer() {
        use pki::issue::{CertificateAuthority, Subject};

        let temporary = tempfile::tempdir().unwrap();
        let (old, new) = (IpAddr::from([192, 0, 2, 2]), IpAddr::from([192, 0, 2, 3]));
        let purpose = Purpose::Serving("b".to_owned(), vec![new]);
        let serving = NodeCertificate::new(temporary.path().to_owned(), "b", purpose, World::real());
        let now: Timestamp = "2026-12-22T12:00:00Z".parse().unwrap();
        let authority = CertificateAuthority::new("kubernetes", None, now).unwrap();
        for (address, seconds, taken) in
            [(old, 3000, true), (new, 1000, true), (old, 4000, false), (new, 2000, true), (new, 1000, false)]
        {
            let subject = Subject::server("b", vec!["b".to_owned()], vec![address]);
            let pair = authority.sign_for(&subject, now, seconds).unwrap();
            assert!(serving.offer(Some(&pair)).unwrap());
            let kept = std::fs::read_to_string(serving.current()).unwrap();
            assert_eq!(kept.starts_with(pair.certificate.trim_end()), taken, "{address} {seconds}");
        }
    }

    #[test]
    fn outcomes() {
        let condition = |type_: &str| CertificateSigningRequestCondition {
            type_: type_.to_owned(),
            status: "True".to_owned(),
            reason: Some("R".to_owned()),
            message: Some("m".to_owned()),
            ..CertificateSigningRequestCondition::default()
        };
        for (conditions, certificate, expect) in [
            (vec![], None, None),
            (vec!["Approved"], None, None),
            (vec!["Approved"], Some("c"), Some(Ok(b"c".to_vec()))),
            (vec!["Denied"], None, Some(Err("Denied: R: m".to_owned()))),
            (vec!["Approved", "Failed"], None, Some(Err("Failed: R: m".to_owned()))),
        ] {
            let request = CertificateSigningRequest {
                status: Some(CertificateSigningRequestStatus {
                    certificate: certificate.map(|text| api::ByteString(text.as_bytes().to_vec())),
                    conditions: Some(conditions.iter().map(|c| condition(c)).collect()),
                }),
                ..CertificateSigningRequest::default()
            };
            let outcome = outcome(&request).map(|result| result.map_err(|refusal| refusal.to_string()));
            assert_eq!(outcome, expect, "{conditions:?}");
        }
    }
}
