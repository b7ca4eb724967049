//! Finds the host's Helm, and runs it in the [`sandbox`].

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use api::ByteString;
use api::core::v1::ServiceAccount;
use client::Client;
use ordered::CollectOrdered;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tree::{Value, json};

use super::command::{self, ACCOUNT, ACCOUNT_NAMESPACE, INDEX, INPUT, Invocation, SCRATCH};
use super::{Config, sandbox};

/// The first that has a flag for each field of a HelmChart, apart from those of server-side apply.
const MIN_VERSION: (u32, u32) = (3, 17);
const VERSION_DEADLINE: Duration = Duration::from_secs(60);
const MAX_OUTPUT: usize = 64 << 10;

/// Where Go looks for the system's CAs. The first is also their place in the sandbox.
const CA_BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
const RESOLVER_FILES: [&str; 2] = ["/etc/hosts", "/etc/resolv.conf"];

pub struct HostHelm {
    program: PathBuf,
    libraries: Vec<PathBuf>,
    pub has_server_side_apply: bool,
}

impl HostHelm {
    /// Looks anew each time, so that installing Helm needs no restart. An error says why the host's one is of no use.
    pub async fn find() -> Result<Option<HostHelm>> {
        let Some(program) = linux::program::find("helm") else { return Ok(None) };
        let context = format!("{} cannot be used", program.display());
        HostHelm::probe(program).await.map(Some).context(context)
    }

    async fn probe(program: PathBuf) -> Result<HostHelm> {
        let path = program.clone();
        // Helm's own builds are static. If a library is missing, the trial below fails.
        let libraries = linux::run_blocking(move || oci::program::libraries(&path)).await.unwrap_or_default();
        let helm = HostHelm { program, libraries, has_server_side_apply: false };
        let commands = vec![vec!["version".to_owned(), "--short".to_owned()]];
        let invocation = Invocation { commands, deadline: VERSION_DEADLINE, ..Invocation::default() };
        let output = helm.execute(invocation, BTreeMap::new()).await?;
        let version = parse_version(&output).with_context(|| format!("its version is {output:?}"))?;
        ensure!(version >= MIN_VERSION, "it is older than {}.{}", MIN_VERSION.0, MIN_VERSION.1);
        Ok(HostHelm { has_server_side_apply: version.0 >= 4, ..helm })
    }

    /// The error has Helm's output. Dropping the future kills Helm.
    pub async fn run(&self, mut invocation: Invocation, admin: &Client, config: &Config) -> Result<()> {
        let lifetime = json!({"spec": {"expirationSeconds": invocation.deadline.as_secs()}});
        let request = admin.create_subresource::<ServiceAccount, _, Value>(
            ACCOUNT_NAMESPACE,
            ACCOUNT,
            "token",
            &lifetime,
        );
        let token = request.await.context("requesting a token for Helm")?["status"]["token"].clone();
        let ca_file = config.ca_file.clone();
        let (ca, files) = linux::run_blocking(move || (std::fs::read(ca_file), host_files())).await;
        let ca = invocation.add_file("cluster-ca.pem", ca.context("reading the cluster's CA")?);
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "corten",
            "clusters": [{"name": "corten", "cluster": {"server": config.api_server_url, "certificate-authority": ca}}],
            "users": [{"name": "corten", "user": {"token": token}}],
            "contexts": [{"name": "corten", "context": {"cluster": "corten", "user": "corten"}}],
        });
        let kubeconfig = invocation.add_file("kubeconfig", kubeconfig.to_string());
        invocation.environment.insert("KUBECONFIG".to_owned(), kubeconfig);
        invocation.environment.extend(command::proxy_environment());
        self.execute(invocation, files).await.map(drop)
    }

    /// Returns standard output.
    async fn execute(
        &self,
        invocation: Invocation,
        mut files: BTreeMap<PathBuf, ByteString>,
    ) -> Result<String> {
        let Invocation { files: inputs, mut environment, commands, deadline } = invocation;
        files.extend(
            inputs.get(INDEX).map(|index| (Path::new(SCRATCH).join(INDEX), ByteString(index.clone()))),
        );
        files.extend(
            inputs.into_iter().map(|(name, content)| (Path::new(INPUT).join(name), ByteString(content))),
        );
        let folders =
            ordered::btree_set(self.libraries.iter().filter_map(|library| library.parent()?.to_str()));
        let own = [
            ("HOME", SCRATCH.to_owned()),
            // The sandbox has none of the C library's modules for name resolution.
            ("GODEBUG", "netdns=go".to_owned()),
            ("LD_LIBRARY_PATH", Vec::from_iter(folders).join(":")),
        ];
        environment
            .extend(own.into_iter().filter(|it| !it.1.is_empty()).map(|(name, it)| (name.to_owned(), it)));
        let (program, libraries) = (self.program.clone(), self.libraries.clone());
        let request =
            sandbox::Request { parent: std::process::id(), program, libraries, files, environment, commands };
        let ended = tokio::time::timeout(deadline, start_sandbox(serde_json::to_vec(&request)?)).await;
        let Ok(ended) = ended else {
            bail!("helm has not ended after {}", go_compat::format_std_duration(deadline));
        };
        match ended.context("starting helm")? {
            (status, output, _) if status.success() => Ok(output),
            (status, _, errors) if status.code().is_some() && !errors.trim().is_empty() => bail!("{errors}"),
            (status, ..) => bail!("helm has ended with {status}"),
        }
    }
}

/// Returns the exit status, standard output and standard error.
async fn start_sandbox(request: Vec<u8>) -> std::io::Result<(ExitStatus, String, String)> {
    // This very program, also if an upgrade has replaced its file.
    let mut child = tokio::process::Command::new("/proc/self/exe")
        .arg0("corten")
        .arg(sandbox::COMMAND)
        // Ctrl-C on Corten's terminal would make Helm record a failure.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let stdin = child.stdin.take();
    let write = async move {
        if let Some(mut stdin) = stdin {
            // If the process has failed early, its output says why.
            let _ = stdin.write_all(&request).await;
        }
    };
    let ((), output, errors) = tokio::join!(write, tail(child.stdout.take()), tail(child.stderr.take()));
    Ok((child.wait().await?, output, errors))
}

async fn tail(stream: Option<impl AsyncRead + Unpin>) -> String {
    let (Some(mut stream), mut kept) = (stream, Vec::new()) else { return String::new() };
    while let Ok(1..) = (&mut stream).take(MAX_OUTPUT as u64).read_to_end(&mut kept).await {
        kept.drain(..kept.len().saturating_sub(MAX_OUTPUT));
    }
    String::from_utf8_lossy(&kept).into_owned()
}

/// What Helm needs to find and verify a repository as other programs of the host do.
fn host_files() -> BTreeMap<PathBuf, ByteString> {
    let given = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let bundle =
        given.into_iter().chain(CA_BUNDLES.map(PathBuf::from)).find_map(|file| std::fs::read(file).ok());
    let contents = RESOLVER_FILES.map(|path| (path, std::fs::read(path).ok()));
    let contents = contents.into_iter().chain([(CA_BUNDLES[0], bundle)]);
    contents.filter_map(|(path, content)| Some((path.into(), ByteString(content?)))).collect_map()
}

/// From `v4.2.0+g3e5ed4b`.
fn parse_version(output: &str) -> Option<(u32, u32)> {
    let mut numbers = output.trim().trim_start_matches('v').split(['.', '+', '-']).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_as_distributions_print_them() {
        let versions = ["v4.2.0+conda-forge+g3e5\n", "v3.17+unreleased", "3.9.4", "Client: v2.17.0", ""];
        assert_eq!(versions.map(parse_version), [Some((4, 2)), Some((3, 17)), Some((3, 9)), None, None]);
    }

    #[tokio::test]
    async fn only_the_end_of_a_long_output_is_kept() {
        let output = "warning\n".repeat(MAX_OUTPUT) + "Error: no";
        let kept = tail(Some(output.as_bytes())).await;
        assert!(kept.len() == MAX_OUTPUT && kept.ends_with("Error: no"));
    }
}
