//! The requests that let a person or a machine in: users and join tokens.

use anyhow::Result;
use membership::join_tokens::{self, Joiner};
use membership::users::{self, NewUser};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Call, USER_AGENT, refusal};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JoinTokenRequest {
    role: Joiner,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UserRequest {
    name: String,
    role: String,
    namespace: Option<String>,
}

/// The commands' code refuses bad input with plain errors, which may begin with a flag's name.
fn explain(error: anyhow::Error) -> anyhow::Error {
    let code = error.downcast_ref::<client::Error>().map_or(400, client::Error::code);
    if !(400..500).contains(&code) {
        return error;
    }
    let text = format!("{error:#}");
    refusal(code, text.trim_start_matches("--role: ").trim_start_matches("--namespace: "))
}

/// Why this server gives no token for a server or a witness.
pub fn member_token_refusal(call: &Call) -> Option<&'static str> {
    if call.settings.etcd.is_some() {
        return Some("a cluster with an external etcd gets no servers by a token");
    }
    // Elsewhere, an administrator can read that key with a pod anyway.
    call.settings.is_agentless().then_some(
        "this server runs no pods, so only root there gives its CA's key away: run corten token create --control-plane",
    )
}

pub async fn create_join_token(call: &Call) -> Result<Value> {
    call.require_administrator("a machine gets the Secrets of its pods, and a server the CA's key").await?;
    let JoinTokenRequest { role } = call.body()?;
    if let Some(reason) = member_token_refusal(call).filter(|_| role.is_member()) {
        return Err(refusal(409, reason));
    }
    let description = format!("created by {}", call.request.user.name);
    let directory = &call.shared.directory;
    Ok(json!(join_tokens::create(directory, &call.settings, &call.admin, role, None, &description).await?))
}

pub async fn list_users(call: &Call) -> Result<Value> {
    Ok(json!({"items": users::list(&call.admin).await?}))
}

pub async fn add_user(call: &Call) -> Result<Value> {
    let UserRequest { name, role, namespace } = call.body()?;
    // A client that has lost the namespace must not give the role everywhere.
    if role.is_empty() || namespace.as_deref() == Some("") {
        return Err(refusal(400, "give a role, and leave the namespace out or name one"));
    }
    let caller = call.request.server.client((*call.request.user).clone(), USER_AGENT);
    let new = NewUser { name: &name, role: &role, namespace: namespace.as_deref() };
    let added = users::add(&call.shared.directory, &call.settings, (&call.admin, &caller), new).await;
    Ok(json!({"name": name, "kubeconfig": added.map_err(explain)?}))
}

pub async fn remove_user(call: &Call) -> Result<Value> {
    let name = &call.request.name;
    if !users::list(&call.admin).await?.iter().any(|user| user.name == *name) {
        return Err(refusal(404, format!("there is no user {name:?}")));
    }
    users::remove(&call.admin, name).await?;
    Ok(json!({"name": name}))
}
