//! The users of `corten user`. Each is a record with the hash of a token
//! ([`apiserver::authentication::records`]), and the RBAC bindings that name it.
//!
//! **Invariant.** A new user has no permission but its role. So a removal takes the name out of every binding, and a
//! name that a binding still has is not given away.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, Result, bail};
use api::core::v1::Namespace;
use api::meta::v1::{DeleteOptions, Preconditions};
use apiserver::authentication::records::{self, REMOVED_NODE, USER};
use apiserver::authentication::user_token::{self, MAX_NAME_BYTES};
use apiserver::authorization::rbac::GROUP;
use client::{Client, Dynamic, Gvr, ListParams, Patch, optional};
use machine::admin_kubeconfig;
use machine::certificates::API_SERVER_NAME;
use process::world::World;
use serde::Serialize;
use settings::{Directory, Settings};
use tree::{Value, json};

#[derive(Debug, Serialize)]
pub struct User {
    pub name: String,
    pub created: String,
    pub bindings: Vec<Binding>,
}

/// A RoleBinding or ClusterRoleBinding.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Binding {
    pub name: String,
    /// `None` for the whole cluster.
    pub namespace: Option<String>,
    pub role: String,
    pub role_kind: String,
}

impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "RoleBinding {namespace}/{}", self.name),
            None => write!(f, "ClusterRoleBinding {}", self.name),
        }
    }
}

fn rbac(client: &Client, resource: &str) -> Dynamic {
    client.dynamic(&Gvr::new(GROUP, "v1", resource))
}

fn bindings_in(client: &Client, namespace: Option<&str>) -> Dynamic {
    rbac(client, if namespace.is_some() { "rolebindings" } else { "clusterrolebindings" })
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn subjects(binding: &Value) -> impl Iterator<Item = &Value> {
    binding["subjects"].as_array().into_iter().flatten()
}

fn user_of(subject: &Value) -> Option<&str> {
    subject["name"].as_str().filter(|_| subject["kind"] == "User")
}

/// By the name of the user.
async fn all_bindings(client: &Client) -> Result<BTreeMap<String, Vec<Binding>>> {
    let mut all: BTreeMap<String, Vec<Binding>> = BTreeMap::new();
    for resource in ["clusterrolebindings", "rolebindings"] {
        let listed = rbac(client, resource).list("", &ListParams::default()).await;
        for object in listed.with_context(|| format!("listing {resource}"))?.items {
            let binding = Binding {
                name: text(&object["metadata"]["name"]),
                namespace: object["metadata"]["namespace"].as_str().map(str::to_owned),
                role: text(&object["roleRef"]["name"]),
                role_kind: text(&object["roleRef"]["kind"]),
            };
            for user in subjects(&object).filter_map(user_of) {
                all.entry(user.to_owned()).or_default().push(binding.clone());
            }
        }
    }
    Ok(all)
}

/// Sorted by name. The client, here and below, is an administrator's.
pub async fn list(client: &Client) -> Result<Vec<User>> {
    let roles = rbac(client, records::RESOURCE).list("", &ListParams::default()).await;
    let (roles, mut bindings) = (roles.context("listing the users")?.items, all_bindings(client).await?);
    let users = roles.iter().filter_map(|role| {
        let name = role["metadata"]["name"].as_str()?.strip_prefix(USER.prefix)?;
        USER.value(name, role)?;
        Some(User {
            name: name.to_owned(),
            created: text(&role["metadata"]["creationTimestamp"]),
            bindings: bindings.remove(name).unwrap_or_default(),
        })
    });
    Ok(users.collect())
}

pub struct NewUser<'a> {
    pub name: &'a str,
    pub role: &'a str,
    /// `None` gives the role in the whole cluster.
    pub namespace: Option<&'a str>,
}

/// Returns the user's kubeconfig, whose token is stored nowhere. `creator` writes the record and the binding, so RBAC
/// refuses a user that it could not impersonate, and a role that it could not bind.
pub async fn add(
    directory: &Directory,
    settings: &Settings,
    (client, creator): (&Client, &Client),
    NewUser { name, role, namespace }: NewUser<'_>,
) -> Result<String> {
    let ca = process::text::read(&directory.authority())?;
    check_name(client, name).await?;
    let role_kind = role_kind(client, role, namespace).await?;
    let (token, record) = user_token::generate(name, &*World::real().entropy);
    let (cluster, server) =
        (admin_kubeconfig::name(directory, settings), format!("https://{}", settings.public_endpoint()));
    let kubeconfig =
        kubeconfig::render::with_token(&cluster, &server, API_SERVER_NAME, &ca, name, &token, namespace)?;
    let (records, record_name) = (rbac(client, records::RESOURCE), USER.role_name(name));
    let record = rbac(creator, records::RESOURCE).create("", &record).await;
    let record = record.with_context(|| format!("creating the user {name}"))?;
    let owner = json!({"apiVersion": record["apiVersion"], "kind": record["kind"], "name": record_name,
        "uid": record["metadata"]["uid"]});
    let binding = json!({"metadata": {"name": record_name, "ownerReferences": [owner]},
        "roleRef": {"apiGroup": GROUP, "kind": role_kind, "name": role},
        "subjects": [{"apiGroup": GROUP, "kind": "User", "name": name}]});
    if let Err(error) = bindings_in(creator, namespace).create(namespace.unwrap_or_default(), &binding).await
    {
        // If this fails too, the user has no role, and its token has not been shown.
        let _ = records.delete("", &record_name, &DeleteOptions::default()).await;
        return Err(error).with_context(|| format!("giving {name} the role {role}"));
    }
    Ok(kubeconfig)
}

async fn check_name(client: &Client, name: &str) -> Result<()> {
    if !user_token::is_valid_name(name) {
        bail!(
            "{name:?} cannot be a user's name: it has up to {MAX_NAME_BYTES} ASCII letters, digits and . _ - + @, and \
             begins with a letter or a digit"
        );
    }
    if name == "kubernetes-admin" {
        bail!("{name} is the name of the cluster's own administrator: choose another");
    }
    if optional(rbac(client, records::RESOURCE).get("", &USER.role_name(name)).await)?.is_some() {
        bail!("the user {name} exists; for a new token, run corten user remove {name} first");
    }
    if let Some(bindings) = all_bindings(client).await?.get(name) {
        bail!(
            "a new user {name} would get the permissions of {}: take {name} out of there, or choose another name",
            Vec::from_iter(bindings.iter().map(Binding::to_string)).join(", ")
        );
    }
    Ok(())
}

/// A ClusterRole comes first, so that a namespace's administrator cannot redefine `view`.
async fn role_kind(client: &Client, role: &str, namespace: Option<&str>) -> Result<&'static str> {
    if [USER, REMOVED_NODE].iter().any(|kind| role.starts_with(kind.prefix)) {
        bail!("--role: {role} is a record of Corten, and not a role for users");
    }
    if let Some(namespace) = namespace
        && optional(client.get::<Namespace>("", namespace).await).context("--namespace")?.is_none()
    {
        bail!("--namespace: there is no namespace {namespace}; kubectl create namespace creates one");
    }
    if optional(rbac(client, "clusterroles").get("", role).await).context("--role")?.is_some() {
        return Ok("ClusterRole");
    }
    const USUAL: &str = "the usual ones are view, edit, admin and cluster-admin";
    let Some(namespace) = namespace else { bail!("--role: there is no ClusterRole {role}; {USUAL}") };
    let found = optional(rbac(client, "roles").get(namespace, role).await).context("--role")?;
    found.map(|_| "Role").with_context(|| {
        format!("--role: there is no ClusterRole {role}, and no such Role in {namespace}; {USUAL}")
    })
}

/// The token goes first and the record last, so that an interrupted removal is safe and can be repeated.
pub async fn remove(client: &Client, name: &str) -> Result<()> {
    let (records, record_name) = (rbac(client, records::RESOURCE), USER.role_name(name));
    let without_hash = Patch::Merge(json!({"metadata": {"annotations": {(USER.annotation): null}}}));
    records.patch("", &record_name, &without_hash, "").await.context("revoking the token")?;
    let again = || format!("the token is revoked, but run corten user remove {name} again");
    for binding in all_bindings(client).await.with_context(again)?.remove(name).unwrap_or_default() {
        let left = optional(leave(client, &binding, name).await);
        left.with_context(|| format!("changing the {binding}")).with_context(again)?;
    }
    optional(records.delete("", &record_name, &DeleteOptions::default()).await).with_context(again)?;
    Ok(())
}

/// Takes the user out of the binding, and deletes that if no subject is left.
async fn leave(client: &Client, binding: &Binding, user: &str) -> Result<(), client::Error> {
    let namespace = binding.namespace.as_deref();
    let (bindings, namespace) = (bindings_in(client, namespace), namespace.unwrap_or_default());
    let mut object = bindings.get(namespace, &binding.name).await?;
    let others: tree::List = subjects(&object).filter(|it| user_of(it) != Some(user)).cloned().collect();
    let is_unused = others.is_empty();
    // Also before a deletion, which a finalizer would delay.
    object["subjects"] = Value::Array(others);
    let updated = bindings.update(namespace, &binding.name, &object, "").await?;
    if is_unused {
        let resource_version = Some(text(&updated["metadata"]["resourceVersion"]));
        let preconditions = Some(Preconditions { resource_version, uid: None });
        let options = DeleteOptions { preconditions, ..DeleteOptions::default() };
        bindings.delete(namespace, &binding.name, &options).await?;
    }
    Ok(())
}
