//! The part of a server in a rotation: the keys of its API server and its controllers.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use apiserver::authentication::jwt::SigningKey;
use apiserver::encryption::Encryption;
use apiserver::server::ApiServer;
use machine::certificates::rotate::Renewer;
use machine::encryption_keys;
use pki::bundle::{is_root, split};
use pki::issue::{CertKeyPair, CertificateAuthority};
use pki::layout::{CA, FRONT_PROXY_CA};
use process::world::World;
use replication::rotation_record::{OLD_TOKEN_USED, Phase, QUIET_WAIT, Rotation};
use settings::Directory;
use settings::problems::{Problem, Problems};
use tokio::time::Instant;

use super::ledger::{Ledger, Part};
use super::new_keys::NewKeys;
use super::participant::{self, KeyUser};
use super::plan::{GRACE_PERIOD, some_of};

const SUBJECT: &str = "key rotation";

#[derive(Clone)]
pub struct ServerKeys {
    pub directory: Directory,
    pub server: Arc<ApiServer>,
    pub renewer: Renewer,
    /// With the user's file.
    pub encryption: Option<(Arc<Encryption>, PathBuf)>,
    pub world: World,
}

struct Server {
    own: ServerKeys,
    entered_phase: Instant,
    is_idle: bool,
}

/// Never returns.
pub async fn run(ledger: Ledger, own: ServerKeys) {
    let pki = own.directory.pki();
    participant::run(Server { own, entered_phase: Instant::now(), is_idle: true }, ledger, pki).await;
}

impl ServerKeys {
    fn encryption(&self) -> Result<&(Arc<Encryption>, PathBuf)> {
        self.encryption.as_ref().context("it has no encryption configuration")
    }
}

impl KeyUser for Server {
    const PART: Part = Part::Server;

    fn generate(&self, Rotation { id, scope, .. }: &Rotation) -> Result<NewKeys> {
        let (ServerKeys { directory, world, .. }, mut keys) = (&self.own, NewKeys::default());
        if scope.ca {
            let read = |name: &str| process::text::read(&directory.pki().join(name));
            let old = CertificateAuthority {
                pair: CertKeyPair { certificate: read("ca.crt")?, key: read("ca.key")? },
            };
            // With names of their own, no verifier mistakes them for the old ones.
            let (name, now) = (|old: &str| format!("{old}-{id}"), world.clock.now());
            let (new, cross) = old.successor(&name(CA.common_name), now)?;
            keys.add_ca(CA.name, new.pair);
            // For clients that trust only the root above a user's intermediate.
            let intermediates = split(&old.pair.certificate).into_iter().filter(|ca| !is_root(ca));
            keys.cross_certificate = Some(std::iter::once(cross).chain(intermediates).collect());
            let front_proxy = CertificateAuthority::new(&name(FRONT_PROXY_CA.common_name), None, now)?;
            keys.add_ca(FRONT_PROXY_CA.name, front_proxy.pair);
        }
        if scope.service_account_key {
            keys.service_account = Some(pki::issue::service_account_key()?);
        }
        if scope.encryption_key {
            let configuration = process::text::read(&self.own.encryption()?.1)?;
            keys.encryption = encryption_keys::generate(&configuration, id, &*world.entropy)?;
        }
        Ok(keys)
    }

    fn enter_phase(&mut self, rotation: &Rotation, keys: &NewKeys) -> Result<()> {
        let ServerKeys { directory, server, renewer, world, .. } = &self.own;
        let install = || keys.install(&directory.pki(), rotation.phase);
        renewer.reload(install, participant::reissues(rotation), world.clock.now())?;
        if rotation.scope.ca && rotation.phase == Phase::Retire {
            crate::chosen_token::retire(directory)?;
        }
        if let Some(verifier) = server.authenticator.service_accounts() {
            match keys.service_account.as_ref().filter(|_| rotation.phase == Phase::Drain) {
                Some((private, _)) => {
                    verifier.old_tokens.start(SigningKey::from_pem(private.as_bytes())?.public)
                }
                None => verifier.old_tokens.stop(),
            }
            server.authenticator.forget_tokens();
        }
        self.entered_phase = Instant::now();
        Ok(())
    }

    fn obstacle(&self, rotation: &Rotation) -> Result<Option<String>> {
        let ServerKeys { directory, server, world, .. } = &self.own;
        match rotation.phase {
            Phase::Trust | Phase::Switch if rotation.scope.encryption_key => {
                let (encryption, file) = self.own.encryption()?;
                let is_loaded =
                    encryption.is_using(&encryption_keys::read_with_added(&directory.pki(), file)?);
                Ok((!is_loaded).then(|| "it has not loaded the new encryption key yet".to_owned()))
            }
            Phase::Drain if rotation.grace_seconds > 0 => {
                let grace = Duration::from_secs(rotation.grace_seconds);
                let verifier = server.authenticator.service_accounts().context("it verifies no tokens")?;
                let clients = verifier.old_tokens.clients(world.clock.now().checked_sub(grace)?);
                Ok(match clients.is_empty() {
                    true => (self.entered_phase.elapsed() < grace).then(|| GRACE_PERIOD.to_owned()),
                    false => Some(format!("{OLD_TOKEN_USED} {}", some_of(&clients))),
                })
            }
            _ => Ok(None),
        }
    }

    fn show(&mut self, rotation: Option<&Rotation>) {
        // The first phase is entered only once the keys are here.
        if self.is_idle {
            self.entered_phase = Instant::now();
        }
        self.is_idle = rotation.is_none();
        let problems = Problems::of(&self.own.directory);
        let is_late = self.entered_phase.elapsed() > QUIET_WAIT;
        let Some(rotation) = rotation.filter(|rotation| is_late && !rotation.waiting.is_empty()) else {
            return problems.clear(SUBJECT);
        };
        let message = format!("the phase {} waits for {}", rotation.phase, rotation.waiting.join("; "));
        problems.report(&Problem::warning(
            SUBJECT,
            message,
            format!("{} follows it", rotation.scope.command()),
        ));
    }
}
