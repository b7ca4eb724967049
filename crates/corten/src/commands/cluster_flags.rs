//! The flags with which `why`, `history`, `undo` and `dashboard` select a cluster, which may be any Kubernetes.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Error, Result, bail};
use clap::Args;
use client::{Access, ApiResource, Client, HttpTransport};
use kubectl::Connection;
use machine::admin_kubeconfig;
use machine::resolve::data_dir_flag::DataDirFlag;
use settings::Directory;

#[derive(Args, Clone, Debug)]
pub struct ClusterFlags {
    /// The kubeconfig [default: $KUBECONFIG, ~/.kube/config, or that of this machine's cluster]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig's context [default: the current one]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// The namespace [default: the context's]
    #[arg(short, long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Use the cluster that has this data directory
    #[arg(long, value_name = "D", conflicts_with = "kubeconfig")]
    data_dir: Option<PathBuf>,
}

impl ClusterFlags {
    /// Blocks, so call it before starting a runtime.
    pub fn connect(&self) -> Result<Cluster> {
        self.connect_with(self.kubectl_flags()?)
    }

    /// The cluster without credentials, which the kubeconfig then need not have.
    pub fn locate(&self) -> Result<Cluster> {
        let mut flags = self.kubectl_flags()?;
        // Without any credentials, kubectl would ask for a user name.
        flags.push("--token=unused".into());
        let cluster = self.connect_with(flags)?;
        Ok(Cluster { access: cluster.access.anonymous(), ..cluster })
    }

    fn connect_with(&self, mut flags: Vec<String>) -> Result<Cluster> {
        flags.extend(self.namespace.as_ref().map(|name| format!("--namespace={name}")));
        let connection = Connection::new(&flags, super::kubectl::local_kubeconfig()).map_err(Error::msg)?;
        Ok(Cluster { access: connection.access().map_err(Error::msg)?, connection })
    }

    /// The data directory of this machine's node, unless the flags name a cluster that may be another.
    pub fn local_directory(&self) -> Option<Directory> {
        let is_named = self.kubeconfig.is_some() || self.context.is_some();
        if is_named { None } else { super::kubectl::local_directory(self.data_dir.clone()) }
    }

    /// Whether `$KUBECONFIG` or `~/.kube/config` selects the cluster.
    pub fn has_users_kubeconfig(&self) -> bool {
        let exists = match std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
            Some(list) => std::env::split_paths(&list).any(|file| file.exists()),
            None => kubeconfig::in_kube_directory("config").exists(),
        };
        exists && self.data_dir.is_none()
    }

    /// The flags with which kubectl selects the same cluster.
    pub fn kubectl_flags(&self) -> Result<Vec<String>> {
        let of_directory = |_| DataDirFlag { data_dir: self.data_dir.clone() }.directory();
        let directory = self.data_dir.as_ref().map(of_directory).transpose()?;
        let context = self.context.clone().or_else(|| admin_kubeconfig::own_context(directory.as_ref()?));
        let kubeconfig = self.kubeconfig.clone().or(directory.map(|directory| directory.admin_conf()));
        let flags = [
            kubeconfig.map(|file| format!("--kubeconfig={}", file.display())),
            context.map(|name| format!("--context={name}")),
        ];
        Ok(flags.into_iter().flatten().collect())
    }
}

pub struct Cluster {
    /// Has the namespace of the flag or of the context.
    pub access: Access,
    connection: Connection,
}

impl Cluster {
    /// Resolves `KIND/NAME`, where the kind is written as for kubectl. Blocks, so call it outside a runtime.
    pub fn object(&self, argument: &str) -> Result<(ApiResource, String)> {
        let (kind, name) = argument.split_once('/').unwrap_or_default();
        if kind.is_empty() || name.is_empty() || name.contains('/') {
            bail!("invalid object {argument:?}: expected KIND/NAME, such as deployment/web");
        }
        Ok((self.connection.resource(kind).map_err(Error::msg)?, name.to_owned()))
    }

    /// Must be called within a runtime. The API server records `user_agent` as the manager of writes.
    pub fn client(&self, user_agent: &str) -> Result<Client> {
        let transport = HttpTransport::new(self.access.clone()).context("reading the kubeconfig")?;
        Ok(Client::new(Arc::new(transport), user_agent))
    }
}
