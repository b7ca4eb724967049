//! The server's side: gives a generated token to a machine that proves that it knows a chosen one.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use apiserver::server::JoinHandler;
use machine::certificates::succession::read_or_empty;
use machine::configs::membership::JoinedNodesConfig;
use process::world::World;
use replication::admission::{Admission, TRY_AGAIN};
use replication::token::hash;
use settings::Directory;
use settings::join_token::{JoinToken, NODE_GROUP};
use settings::tokens::{ChosenToken, NAMED_CAS, Tokens};

use super::exchange::{Challenge, NO_TOKEN, REFUSED, Request, TOO_MANY};
use super::guess_limit::GuessLimit;
use crate::cluster_info;

/// The time from a challenge to its proof.
const PROOF_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than any one attempt to join.
const TOKEN_TTL: Duration = Duration::from_secs(5 * 60);
const DESCRIPTION: &str = "for a machine that has proved that it knows token or agent-token";

type Refusal = (u16, String);

fn unavailable(error: anyhow::Error) -> Refusal {
    (TRY_AGAIN, format!("{error:#}"))
}

/// An exchange that waits for the machine's proof.
struct Pending {
    client: Option<IpAddr>,
    /// The index of the token.
    token: usize,
    until: Instant,
}

#[derive(Default)]
struct State {
    limit: GuessLimit,
    /// By the proof's hash, so that the time of a lookup tells nothing.
    pending: HashMap<String, Pending>,
}

/// Checks the proofs.
pub(super) struct Gate {
    directory: Directory,
    /// `token` before `agent-token`, each with its key.
    tokens: Vec<(&'static str, ChosenToken)>,
    state: Mutex<State>,
}

impl Gate {
    pub(super) fn new(directory: &Directory, tokens: &Tokens) -> Gate {
        let mut tokens = Vec::from_iter(tokens.chosen());
        // One exchange must yield one proof, and so give back one guess.
        tokens.dedup_by(|(_, second), (_, first)| second.password == first.password);
        Gate { directory: directory.clone(), tokens, state: Mutex::default() }
    }

    /// `issue` creates the generated token: for a server or a witness if its argument is true.
    pub(super) async fn respond<F: Future<Output = Result<JoinToken, Refusal>>>(
        &self,
        client: Option<IpAddr>,
        request: Request,
        issue: impl FnOnce(bool) -> F,
    ) -> (u16, String) {
        let response = match request {
            Request::Begin { message } => self.begin(client, &message, Instant::now()),
            Request::Confirm { proof, as_server } => match self.confirm(&proof, as_server, Instant::now()) {
                Ok(()) => issue(as_server).await.map(|token| token.reveal()),
                Err(refusal) => Err(refusal),
            },
        };
        response.map_or_else(|refusal| refusal, |text| (200, text))
    }

    fn begin(&self, client: Option<IpAddr>, message: &str, now: Instant) -> Result<String, Refusal> {
        if self.tokens.is_empty() {
            return Err((NO_TOKEN, "this server has no token".to_owned()));
        }
        let lock = || self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if !lock().limit.take(client, now) {
            return Err((TOO_MANY, "too many wrong tokens".to_owned()));
        }
        let read = |name: &str| {
            read_or_empty(&self.directory.pki().join(name))
                .map_err(|_| (TRY_AGAIN, "reading the CA".to_owned()))
        };
        let mut challenge =
            Challenge { ca: read("ca.crt")?, named_cas: read(NAMED_CAS)?, offers: Vec::new() };
        let entropy = World::real().entropy;
        let proofs: Result<Vec<String>> = self
            .tokens
            .iter()
            .map(|(_, token)| challenge.offer(&token.password, message, &*entropy))
            .collect();
        let proofs = proofs.map_err(|error| (400, error.to_string()))?;
        let mut state = lock();
        state.pending.retain(|_, pending| pending.until > now);
        for (token, proof) in proofs.iter().enumerate() {
            let pending = Pending { client, token, until: now + PROOF_TIMEOUT };
            state.pending.insert(hash(proof), pending);
        }
        serde_json::to_string(&challenge).map_err(|error| unavailable(error.into()))
    }

    fn confirm(&self, proof: &str, as_server: bool, now: Instant) -> Result<(), Refusal> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let pending = state.pending.remove(&hash(proof)).filter(|pending| pending.until > now);
        let pending = pending.ok_or((TRY_AGAIN, "the exchange has expired".to_owned()))?;
        state.limit.give_back(pending.client);
        drop(state);
        let (key, token) = &self.tokens[pending.token];
        let refusal = if token.is_retired(&self.directory.pki()).map_err(unavailable)? {
            "the token is from before the cluster's CA was replaced: set a new one on the servers and here"
        } else if as_server && *key != "token" {
            "this is the cluster's agent-token, which admits only workers: a server or a witness needs its token"
        } else {
            return Ok(());
        };
        Err((REFUSED, refusal.to_owned()))
    }
}

/// Creates the generated tokens.
struct Issuer {
    directory: Directory,
    config: JoinedNodesConfig,
    admission: Arc<Admission>,
}

impl Issuer {
    async fn issue(&self, for_server: bool) -> Result<JoinToken, Refusal> {
        if for_server {
            self.admission.check_store()?;
        }
        self.create(for_server).await.map_err(unavailable)
    }

    async fn create(&self, for_server: bool) -> Result<JoinToken> {
        let admin = self.admission.admin.get().context("the server is starting")?;
        let World { clock, entropy } = World::real();
        let token = JoinToken::generate(&process::text::read(&self.directory.authority())?, &*entropy)?;
        if for_server {
            self.admission.add_token(&token, TOKEN_TTL, DESCRIPTION).await?;
        } else {
            // The server may have started only just now.
            cluster_info::publish(&self.directory, &self.config, admin).await?;
            let secret = token.to_secret(NODE_GROUP, Some(clock.now().checked_add(TOKEN_TTL)?), DESCRIPTION);
            admin.create(&secret).await.context("creating the token's Secret")?;
        }
        Ok(token)
    }
}

/// Serves the exchange, and passes all other requests on to `admission`.
pub fn handler(
    directory: &Directory,
    tokens: &Tokens,
    config: JoinedNodesConfig,
    admission: Arc<Admission>,
) -> JoinHandler {
    let parts =
        Arc::new((Gate::new(directory, tokens), Issuer { directory: directory.clone(), config, admission }));
    JoinHandler(Arc::new(move |client, body| {
        let parts = parts.clone();
        Box::pin(async move {
            let (gate, issuer) = &*parts;
            match serde_json::from_slice(&body) {
                Ok(request) => gate.respond(client, request, |for_server| issuer.issue(for_server)).await,
                Err(_) => issuer.admission.respond(&body).await,
            }
        })
    }))
}
