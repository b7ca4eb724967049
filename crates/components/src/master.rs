//! `--master` of the controller manager and the scheduler.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::Args;
use client::Access;

#[derive(Args, Clone, Debug)]
pub struct MasterFlag {
    /// The API server's URL, which overrides the one in the kubeconfig
    #[arg(long, value_name = "URL")]
    master: Option<String>,
}

impl MasterFlag {
    /// Without a kubeconfig there are no credentials, as upstream.
    pub fn access(&self, kubeconfig: Option<&Path>) -> Result<Access> {
        let Some(url) = &self.master else {
            return crate::program::access(kubeconfig.context("a kubeconfig or --master is required")?);
        };
        let has_scheme = url.starts_with("https://") || url.starts_with("http://");
        ensure!(has_scheme, "--master: give a URL that starts with https:// or http://");
        let read = |file: &Path| {
            Access::from_kubeconfig(file, None).with_context(|| format!("reading {}", file.display()))
        };
        let access = kubeconfig.map(read).transpose()?.unwrap_or_default();
        Ok(Access { server: url.clone(), ..access }.or_proxy_of_environment())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn master_replaces_only_the_server() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "apiVersion: v1\nkind: Config\ncurrent-context: c\n\
            clusters: [{name: a, cluster: {server: 'https://127.0.0.1:1'}}]\nusers: [{name: u, user: {token: t}}]\n\
            contexts: [{name: c, context: {cluster: a, user: u}}]\n";
        std::fs::write(&file, text).unwrap();
        for (master, has_file, expect) in [
            (None, true, "https://127.0.0.1:1 true"),
            (Some("https://127.0.0.1:2"), true, "https://127.0.0.1:2 true"),
            (Some("http://127.0.0.1:2"), false, "http://127.0.0.1:2 false"),
            (Some("127.0.0.1:2"), true, "starts with https://"),
            (None, false, "is required"),
        ] {
            let access = MasterFlag { master: master.map(Into::into) }.access(has_file.then(|| file.path()));
            let found =
                access.map_or_else(|e| e.to_string(), |it| format!("{} {}", it.server, it.token.is_some()));
            assert!(found.contains(expect), "{master:?}: {found}");
        }
    }
}
