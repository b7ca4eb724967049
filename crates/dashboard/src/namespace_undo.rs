//! Brings back a deleted namespace with its objects. A POST returns the plan. A WebSocket applies it and reports the
//! progress, because a restore of volumes can outlast a proxy's timeout.

use std::sync::Arc;

use client::Client;
use history::NamespaceUndo;
use serde_json::json;
use tokio::sync::watch;

use crate::diagnostics::history_error;
use crate::forward::Api;
use crate::request::{Request, parameter};
use crate::response::{Error, Response, Result, json};
use crate::sessions::Session;
use crate::socket::{self, Sender};

struct Selection {
    namespace: String,
    /// Of the deletion.
    revision: String,
    empty_volumes: bool,
}

pub async fn respond(session: Arc<Session>, api: Api, request: Request) -> Result<Response> {
    let selection = Selection {
        namespace: parameter(&request, "namespace"),
        revision: parameter(&request, "revision"),
        empty_volumes: parameter(&request, "emptyVolumes") == "true",
    };
    let client = api.client.with_user_agent(history::MANAGER);
    if request.method() == http::Method::POST {
        return Ok(json(&plan(&client, &selection).await?));
    }
    socket::accept(session, request, |sender| apply(client, selection, sender))
}

async fn plan(client: &Client, selection: &Selection) -> Result<NamespaceUndo> {
    let revisions = history::Revisions { only: Some(&selection.revision), ..Default::default() };
    let plan = history::plan_namespace_undo(client, &selection.namespace, revisions, selection.empty_volumes);
    let plan = plan.await.map_err(history_error)?;
    plan.ok_or_else(|| {
        Error::bad_request("the history has no such deletion, or you are no cluster administrator")
    })
}

async fn apply(client: Client, selection: Selection, sender: Sender) -> Result<()> {
    let (progress, mut lines) = watch::channel(String::new());
    // It goes on when the page is closed.
    let work = tokio::spawn(async move {
        let undo = plan(&client, &selection).await?;
        undo.apply(&client, &|line| drop(progress.send_replace(line.to_owned()))).await.map_err(history_error)
    });
    while lines.changed().await.is_ok() {
        let line = lines.borrow_and_update().clone();
        sender.json(json!({ "progress": line })).await;
    }
    let outcome = work.await.map_err(|error| Error::new(500, "InternalError", error))??;
    sender.json(json!({ "outcome": outcome })).await;
    Ok(())
}
