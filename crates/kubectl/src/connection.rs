//! Lets Corten's other commands find the cluster, the namespace and a resource as kubectl does.

use std::path::PathBuf;

use client::{Access, ApiResource, Gvr};

use crate::cli;
use crate::commands::ROOT;
use crate::kuberc::Kuberc;
use crate::{Context, Error, kubeconfig};

/// The cluster that kubectl's global flags select. Its methods block, so call them outside a runtime.
/// Errors are messages for the user.
pub struct Connection(Context);

fn message(error: Error) -> String {
    let report = error.report();
    report.strip_prefix("error: ").unwrap_or(&report).trim_end().to_owned()
}

impl Connection {
    /// `flags` are global flags such as `--context=prod`. `local_kubeconfig` is as for [`crate::run`].
    pub fn new(flags: &[String], local_kubeconfig: Option<PathBuf>) -> Result<Connection, String> {
        let (path, words) = cli::find(&ROOT, flags);
        let mut context =
            Context::new(cli::parse(&path, &words).map_err(message)?.globals(), local_kubeconfig);
        context.kubeconfig.plugin_policy = Kuberc::load(flags).map_err(message)?.plugin_policy.clone();
        Ok(Connection(context))
    }

    /// The server, the credentials and the namespace.
    pub fn access(&self) -> Result<Access, String> {
        let namespace = self.0.namespace().map_err(message)?.to_owned();
        Ok(Access { namespace, ..kubeconfig::access(&self.0).map_err(message)? })
    }

    /// The resource for an argument such as `deploy` or `certificates.cert-manager.io`.
    pub fn resource(&self, argument: &str) -> Result<ApiResource, String> {
        let resource = self.0.resource(argument).map_err(message)?;
        Ok(ApiResource {
            gvr: Gvr::new(&resource.group, &resource.version, &resource.plural),
            kind: resource.kind.clone(),
            namespaced: resource.namespaced,
            verbs: resource.verbs.clone(),
            subresources: resource.subresources.iter().map(|subresource| subresource.name.clone()).collect(),
            preferred: true,
        })
    }
}
