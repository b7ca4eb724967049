//! The joining machine's side: verifies a server by the chosen token, and gets a generated one from it.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use apiserver::server::JoinHandler;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use machine::certificates::API_SERVER_NAME;
use node_link::discovery::{self, Unavailable, VerifiedServer};
use process::world::World;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use settings::join_token::JoinToken;
use settings::tokens::ChosenToken;

use super::exchange::{Attempt, Challenge, NO_TOKEN, REFUSED, Request, TOO_MANY};

const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// All of it takes one connection, since a load balancer may lead the next to another server.
pub async fn redeem(url: &str, token: &ChosenToken, as_server: bool) -> Result<(VerifiedServer, JoinToken)> {
    let connection = discovery::connect_unverified(url).await?;
    let (sender, transfer) = http1::handshake(TokioIo::new(connection.stream)).await?;
    let transfer = async {
        // Its error is that of the request too.
        let _ = transfer.await;
        std::future::pending().await
    };
    let session = Session { url, sender };
    let (ca, generated) = tokio::select! {
        biased;
        done = session.run(token, &connection.chain, as_server) => done?,
        never = transfer => never,
        () = tokio::time::sleep(TIMEOUT) => bail!(Unavailable(format!("{url} did not respond within {} s", TIMEOUT.as_secs()))),
    };
    Ok((VerifiedServer { url: url.to_owned(), ca, local_address: connection.local_address }, generated))
}

struct Session<'a> {
    url: &'a str,
    sender: SendRequest<Full<Bytes>>,
}

impl Session<'_> {
    async fn run(
        mut self,
        token: &ChosenToken,
        chain: &[CertificateDer<'_>],
        as_server: bool,
    ) -> Result<(String, JoinToken)> {
        let url = self.url;
        let (attempt, message) = Attempt::begin(&token.password, &*World::real().entropy);
        // Nothing that an unverified server says is shown.
        let challenge: Challenge = match self.send(&Request::Begin { message }).await? {
            (200, body) => {
                serde_json::from_slice(&body).map_err(|_| anyhow!("{url} is no server of Corten"))?
            }
            (NO_TOKEN, _) => bail!(
                "{url} has no token setting: set the same token there and run corten restart, or use the command \
                 that corten token create prints"
            ),
            (TOO_MANY, _) => bail!(Unavailable(format!("{url} has been sent too many wrong tokens"))),
            (code @ 500.., _) => bail!(Unavailable(format!("{url} responds with {code}"))),
            (code, _) => {
                bail!("{url} responds with {code}: it is no server of Corten, or must be upgraded first")
            }
        };
        let proof = attempt.prove(&challenge).with_context(|| {
            format!("{url} does not know this token: compare it with token and agent-token there; the token was not sent")
        })?;
        if let Some(hash) = &token.ca_hash {
            // Any worker may know the password, but none has the key of this CA.
            let named = super::named(&format!("{}\n{}", challenge.ca, challenge.named_cas), hash).with_context(|| {
                format!(
                    "{url} does not have the CA that the token names; if the cluster's CA has changed, give only the \
                     password after K10HASH::USER:"
                )
            })?;
            self.verify(chain, &named, &challenge.ca)?;
        }
        self.verify(chain, &challenge.ca, "")?;
        let (code, body) = self.send(&Request::Confirm { proof, as_server }).await?;
        let text = String::from_utf8_lossy(&body).trim().to_owned();
        match code {
            200 => Ok((challenge.ca, text.parse()?)),
            REFUSED | 409 => bail!("{text}"),
            _ => bail!(Unavailable(format!("{url}: {text}"))),
        }
    }

    /// The handshake has shown that the server has the key of the chain's first certificate.
    fn verify(&self, chain: &[CertificateDer<'_>], ca: &str, intermediates: &str) -> Result<()> {
        let (leaf, sent) = chain.split_first().context("the server has no certificate")?;
        let intermediates =
            [sent.to_vec(), pki::identity::certificates(intermediates).unwrap_or_default()].concat();
        let (verifier, name) =
            (tls::server_verifier(pki::identity::authorities(ca)?), ServerName::try_from(API_SERVER_NAME)?);
        let verified = verifier.verify_server_cert(leaf, &intermediates, &name, &[], UnixTime::now());
        // A new machine may not have set its clock yet.
        verified.map(drop).with_context(|| {
            Unavailable(format!(
                "{} has no valid API server certificate; check this machine's clock, and that no proxy on the way \
                 terminates TLS",
                self.url
            ))
        })
    }

    async fn send(&mut self, request: &Request) -> Result<(u16, Bytes)> {
        let request = http::Request::post(JoinHandler::PATH)
            .header(http::header::HOST, self.url.trim_start_matches("https://"))
            .body(Full::from(serde_json::to_vec(request)?))?;
        let exchange = async {
            self.sender.ready().await?;
            let (head, body) = self.sender.send_request(request).await?.into_parts();
            let body =
                Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(anyhow::Error::from_boxed)?;
            anyhow::Ok((head.status.as_u16(), body.to_bytes()))
        };
        exchange.await.with_context(|| Unavailable(format!("sending a request to {}", self.url)))
    }
}
