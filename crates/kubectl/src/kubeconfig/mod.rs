//! Finds the server, the credentials and the namespace: the counterpart of client-go's `clientcmd`.
//!
//! `files` chooses and merges the kubeconfigs, `selection` applies the global flags, and `credentials` makes
//! an [`Access`] of the result. If no server is configured, a pod's service account is used.

mod credentials;
mod document;
mod exec;
mod files;
mod oidc;
mod selection;

use std::cell::OnceCell;
use std::path::Path;

use client::{Access, Secret};
use tree::{Value, json};

pub use document::{CONFIG, Entry, Kubeconfig, Section};
pub use exec::PluginPolicy;
pub use files::{KubeconfigFiles, Paths};

use self::exec::PluginRules;
use self::selection::{Overrides, Selection};
use crate::cli::Args;
use crate::settings::text;
use crate::{Context, Result, log};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// This module's part of the [`Context`].
#[derive(Default)]
pub struct State {
    pub plugin_policy: PluginPolicy,
    /// Files are read once, because they may be pipes.
    merged: OnceCell<Kubeconfig>,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn default_server() -> String {
    variable("KUBERNETES_MASTER").unwrap_or_else(|| "http://localhost:8080".into())
}

/// The kubeconfig files of this command.
pub fn files(context: &Context) -> KubeconfigFiles {
    // The local administrator's credentials are not meant for a server that the user names.
    let names_server =
        !context.globals.string("server").is_empty() || variable("KUBERNETES_MASTER").is_some();
    KubeconfigFiles::choose(
        context.globals.string("kubeconfig"),
        &std::env::var_os("KUBECONFIG").unwrap_or_default(),
        kubeconfig::in_kube_directory("config"),
        context.local_kubeconfig.as_deref().filter(|_| !names_server),
    )
}

/// The merged files, without the global flags.
pub fn merged(context: &Context) -> Result<&Kubeconfig> {
    if let Some(config) = context.kubeconfig.merged.get() {
        return Ok(config);
    }
    let config = files(context).without_unreadable_fallback().load()?;
    Ok(context.kubeconfig.merged.get_or_init(|| config))
}

fn overrides(flags: &Args) -> Overrides {
    let given = |names: &[&str]| -> Value {
        let values = names.iter().map(|name| (*name, flags.string(name)));
        values.filter(|(_, value)| !value.is_empty()).collect()
    };
    let mut cluster = given(&["server", "tls-server-name", "certificate-authority", "proxy-url"]);
    for name in
        ["insecure-skip-tls-verify", "disable-compression"].into_iter().filter(|name| flags.bool(name))
    {
        cluster[name] = true.into();
    }
    let mut user =
        given(&["client-certificate", "client-key", "token", "as", "as-uid", "username", "password"]);
    if flags.is_set("as-group") {
        user["as-groups"] = flags.list("as-group").into();
    }
    for (key, value) in flags.list("as-user-extra").iter().filter_map(|pair| pair.split_once('=')) {
        match &mut user["as-user-extra"][key] {
            Value::Array(values) => values.push(value.into()),
            absent => *absent = json!([value]),
        }
    }
    let [context, cluster_name, user_name] =
        ["context", "cluster", "user"].map(|name| flags.string(name).into());
    Overrides { context, cluster_name, user_name, cluster, user }
}

fn select(context: &Context) -> Result<Selection> {
    Ok(Selection::new(merged(context)?, &overrides(&context.globals), &default_server()))
}

/// The service account's access, if this is a pod that has one.
fn in_cluster() -> Option<Access> {
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
    let directory = Path::new(SERVICE_ACCOUNT);
    directory.join("token").is_file().then(|| Access::in_cluster(directory, &host, &port))
}

pub fn access(context: &Context) -> Result<Access> {
    let files = files(context);
    files.check_fallback()?;
    let selection = select(context)?;
    selection.check_names()?;
    selection.validate()?;
    let rules = PluginRules {
        policy: context.kubeconfig.plugin_policy.clone(),
        is_stdin_in_use: context.stdin_in_use.get(),
    };
    let is_unconfigured =
        text(&selection.cluster, "server") == default_server() && !context.globals.is_set("server");
    let access = match in_cluster().filter(|_| is_unconfigured) {
        Some(access) => {
            log::info(4, || "Using in-cluster configuration".into());
            override_service_account(access, &overrides(&context.globals))?
        }
        None => credentials::access(&selection, &files, rules)?,
    };
    Ok(access.or_proxy_of_environment())
}

fn override_service_account(mut access: Access, overrides: &Overrides) -> Result<Access> {
    if let Some(token) = overrides.user["token"].as_str() {
        access.token = Some(Secret::Inline(token.into()));
    }
    if let Some(file) = overrides.cluster["certificate-authority"].as_str() {
        access.certificate_authority = Some(Secret::File(file.into()));
    }
    text(&overrides.cluster, "proxy-url").clone_into(&mut access.proxy_url);
    access.impersonation = credentials::impersonation(&overrides.user)?;
    Ok(access)
}

/// Whether the cluster's entry or a flag asks for uncompressed responses.
pub fn disables_compression(context: &Context) -> bool {
    select(context).is_ok_and(|selection| selection.cluster["disable-compression"] == true)
}

/// The namespace, and whether `--namespace` gave it.
pub fn namespace(context: &Context) -> Result<(String, bool)> {
    let selection = select(context)?;
    let flag = context.globals.string("namespace");
    if !flag.is_empty() {
        return Ok((flag.to_owned(), true));
    }
    selection.validate()?;
    let of_pod = || {
        let access = in_cluster()?;
        log::info(4, || "Using in-cluster namespace".into());
        Some(variable("POD_NAMESPACE").unwrap_or(access.namespace))
    };
    let namespace = Some(selection.namespace).filter(|namespace| !namespace.is_empty()).or_else(of_pod);
    Ok((namespace.unwrap_or_else(|| "default".into()), false))
}
