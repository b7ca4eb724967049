//! Finds the server, the credentials and the namespace.

use client::Access;

use crate::{Context, Result, error};

pub fn access(context: &Context) -> Result<Access> {
    let path = std::env::var_os("KUBECONFIG").map(Into::into).or(context.local_kubeconfig.clone());
    Access::from_kubeconfig(&path.unwrap_or_default(), None).map_err(|error| error!("{error}"))
}

/// The namespace, and whether `--namespace` gave it.
pub fn namespace(context: &Context) -> Result<(String, bool)> {
    match context.globals.string("namespace") {
        "" => Ok((access(context)?.namespace, false)),
        namespace => Ok((namespace.to_owned(), true)),
    }
}
