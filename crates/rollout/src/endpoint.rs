//! The requests of workers and commands, and the server's handler for them.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use apiserver::server::RolloutHandler;
use bytes::Bytes;
use client::Client;
use http_body_util::BodyExt as _;
use replication::token::hash;
use serde::{Deserialize, Serialize};
use settings::{Directory, Role};
use tokio_util::sync::CancellationToken;

use super::model::{Change, Report, Rollout, State, View};
use super::records::Records;
use super::{packages, plan};

const UNAVAILABLE: u16 = 503;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Request {
    /// From a worker. The response has its orders, once their tag is not `known`.
    Exchange {
        report: Report,
        known: String,
    },
    /// From any machine that knows the rollout's ID. A witness has no other credentials for the API server.
    Download {
        rollout: String,
        file: String,
        offset: u64,
        forwarded: bool,
    },
    Command {
        proof: String,
        command: Command,
    },
}

/// The response to each is a [`View`]. All can be repeated.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Command {
    View,
    Begin(Box<Rollout>),
    Skip(BTreeSet<String>),
    Abort,
}

/// The server has refused a request, so repeating it is of no use.
#[derive(Debug, thiserror::Error)]
#[error("{1}")]
pub struct Refusal(pub u16, pub String);

/// Only root on a server can compute it. An administrator's credentials for the API are not enough.
fn proof(directory: &Directory) -> Result<String> {
    let key = process::text::read(&directory.pki().join("ca.key"))?;
    Ok(hash(&format!("{}\n{key}", RolloutHandler::PATH)))
}

pub(super) async fn call(client: &Client, request: &Request) -> Result<Bytes> {
    let request = http::Request::post(RolloutHandler::PATH).body(serde_json::to_vec(request)?.into())?;
    let response = client.raw(request).await?;
    let code = response.status().as_u16();
    let body = response.into_body().collect().await.map_err(anyhow::Error::from_boxed)?.to_bytes();
    let message = || String::from_utf8_lossy(&body).trim().to_owned();
    match code {
        200 => Ok(body),
        404 => {
            Err(Refusal(code, "the running server has no rollouts: upgrade and restart it first".into())
                .into())
        }
        400 | 403 | 409 | 413 => Err(Refusal(code, message()).into()),
        _ => Err(anyhow!(message())),
    }
}

/// Sends a command to the server that runs in `directory`.
pub async fn send(client: &Client, directory: &Directory, command: Command) -> Result<View> {
    let reply = call(client, &Request::Command { proof: proof(directory)?, command }).await?;
    serde_json::from_slice(&reply).context("reading the server's response")
}

/// `shutdown` ends the requests that wait for orders.
pub fn handler(directory: &Directory, records: Records, shutdown: CancellationToken) -> RolloutHandler {
    let directory = directory.clone();
    RolloutHandler(Arc::new(move |node, body| {
        let (directory, records, shutdown) = (directory.clone(), records.clone(), shutdown.clone());
        Box::pin(async move {
            let result = shutdown.run_until_cancelled(respond(&directory, &records, node, &body)).await;
            match result.unwrap_or_else(|| Err(anyhow!("the server is stopping"))) {
                Ok(content) => (200, content),
                Err(error) => {
                    let code = error.downcast_ref::<Refusal>().map_or(UNAVAILABLE, |refusal| refusal.0);
                    (code, format!("{error:#}").into())
                }
            }
        })
    }))
}

async fn respond(
    directory: &Directory,
    records: &Records,
    node: Option<String>,
    body: &[u8],
) -> Result<Bytes> {
    let forbidden = |message: &str| anyhow::Error::new(Refusal(403, message.to_owned()));
    match serde_json::from_slice(body).map_err(|_| Refusal(400, "not a rollout request".to_owned()))? {
        Request::Exchange { report, known } => {
            let name = node.filter(|name| !records.members().contains_key(name));
            let name = name.ok_or_else(|| forbidden("only a worker itself can report"))?;
            let report = Report { settings: None, ..report };
            Ok(serde_json::to_vec(&records.exchange(&name, Role::Worker, &report, &known).await?)?.into())
        }
        Request::Download { rollout, file, offset, forwarded } => {
            let state = records.state()?.0;
            match state.active().filter(|active| hash(&active.id) == hash(&rollout)).map(|it| &it.change) {
                Some(Change::Upgrade(upgrade)) if upgrade.files.contains_key(&file) => {
                    packages::serve(directory, &rollout, upgrade, (&file, offset), forwarded).await
                }
                _ => Err(forbidden("no upgrade with this ID and this file is under way")),
            }
        }
        // Hashed again, so that the time of the comparison reveals nothing.
        Request::Command { proof: given, .. } if hash(&given) != hash(&proof(directory)?) => {
            Err(forbidden("only root on a server can control rollouts"))
        }
        Request::Command { command, .. } => {
            let conflict = |error: anyhow::Error| anyhow::Error::new(Refusal(409, error.to_string()));
            match command {
                Command::View => {}
                Command::Begin(new) => {
                    let begin = |state: State| match records.rotation() {
                        Some(rotation) if state.rollout.as_ref().is_none_or(|last| last.id != new.id) => {
                            Err(anyhow!(
                                "a key rotation is in progress: finish it first, with {}",
                                rotation.scope.command()
                            ))
                        }
                        _ => plan::begin(state, &new),
                    };
                    records.change(|state| begin(state).map_err(conflict)).await?
                }
                Command::Skip(names) => records.change(|state| Ok(plan::skip(state, &names))).await?,
                Command::Abort => records.change(|state| plan::abort(state).map_err(conflict)).await?,
            }
            Ok(serde_json::to_vec(&records.view().await?)?.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use components::datastore;
    use process::world::World;
    use replication::rotation_record::{PREFIX, Phase, RECORD, Rotation, example};

    use super::super::plan::tests::upgrade;
    use super::*;

    #[tokio::test]
    async fn each_request_needs_its_own_credential() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        std::fs::create_dir(directory.pki()).unwrap();
        std::fs::write(directory.pki().join("ca.key"), "key").unwrap();
        let opened = datastore::open(&directory.store(), &World::real()).unwrap();
        let records = Records::new(&opened.store, &settings::example());
        let handle = handler(&directory, records.clone(), CancellationToken::new()).0;
        let begin =
            |proof: &str| Request::Command { proof: proof.into(), command: Command::Begin(upgrade().into()) };
        let exchange = || Request::Exchange { report: Report::default(), known: String::new() };
        let download = |id: &str| Request::Download {
            rollout: id.into(),
            file: "../../../../pki/ca.key".into(),
            offset: 0,
            forwarded: false,
        };
        for (node, request, code, is_active) in [
            (None, begin(""), 403, false),
            (Some("w"), begin(&hash("key")), 403, false),
            (None, exchange(), 403, false),
            // That is the server's name.
            (Some("a"), exchange(), 403, false),
            (Some("w"), exchange(), 200, false),
            (None, begin(&proof(&directory).unwrap()), 200, true),
            (None, download("2a"), 403, true),
            (Some("w"), download("1f"), 403, true),
        ] {
            let body = serde_json::to_string(&request).unwrap();
            assert_eq!(handle(node.map(str::to_owned), body.clone().into()).await.0, code, "{body}");
            assert_eq!(records.state().unwrap().0.active().is_some(), is_active, "{body}");
        }
        assert_eq!(handle(None, "{".into()).await.0, 400);

        records.change(|_| Ok(State::default())).await.unwrap();
        for (phase, code) in [(Phase::Drain, 409), (Phase::Done, 200)] {
            let rotation = serde_json::to_vec(&Rotation { phase, ..example() }).unwrap();
            opened.store.put(etcd::Put::new(format!("{PREFIX}{RECORD}"), rotation)).await.unwrap();
            let body = serde_json::to_vec(&begin(&proof(&directory).unwrap())).unwrap();
            assert_eq!(handle(None, body.into()).await.0, code, "{phase}");
            assert_eq!(records.state().unwrap().0.active().is_some(), code == 200);
        }
        opened.close();
    }
}
