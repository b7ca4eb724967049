//! The image in which `corten cluster` runs, for CI runners and for Docker on macOS and Windows. Its nodes get its
//! `/usr` and `/lib`, so it has all that a node runs.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::debian::{Debian, Package};
use super::{Program, images};

#[cfg(test)]
mod tests;

/// A volume, since overlayfs cannot keep pods' changes on the container's own overlayfs.
const CLUSTER_HOME: &str = "/var/lib/corten-clusters";
const KUBECONFIG: &str = "/root/.kube/config";
const DEFAULT_COMMAND: &str =
    "corten cluster run --name corten --api-address 0.0.0.0 --api-port 6443 -- sleep infinity";

const PUBLIC_CAS: &str = "/usr/share/ca-certificates/mozilla";

/// Returns the archive, and the packages that it has files of.
pub fn write<'a>(
    program: &Program,
    debian: &'a Debian,
    directory: &Path,
) -> Result<(PathBuf, Vec<&'a Package>)> {
    let (image, mut files) = images::components(program, debian, &[name(program)])?;
    let image = files.busybox(image)?;
    files.program("/usr/sbin/runc", "/usr/bin/runc")?;
    // pasta starts its variant for newer CPUs if there is one, and complains if not.
    let variant = Some("/usr/bin/pasta.avx2").filter(|path| debian.file(path).is_ok());
    for path in ["/usr/bin/tini", "/usr/bin/pasta"].into_iter().chain(variant) {
        files.program(path, path)?;
    }
    let certificates =
        debian.list(PUBLIC_CAS).into_iter().map(|name| files.read(&format!("{PUBLIC_CAS}/{name}")));
    let bundle = certificates.collect::<Result<Vec<_>>>()?.join(&b'\n');

    let (file, packages) = (directory.join(program.file_name("corten-cluster", ".tar")), files.packages());
    files
        .add_to(image)?
        .file("/etc/ssl/certs/ca-certificates.crt", bundle, 0o644)
        .symlink("/usr/local/bin/kubectl", "corten")
        .symlink("/usr/local/bin/kind", "corten")
        .volume(CLUSTER_HOME)
        .env("CORTEN_CLUSTER_HOME", CLUSTER_HOME)
        // kubectl finds the default command's cluster. New contexts go into the first file, since it exists.
        .file(KUBECONFIG, "", 0o600)
        .env("KUBECONFIG", &format!("{KUBECONFIG}:{CLUSTER_HOME}/clusters/corten/kubeconfig"))
        // A cluster's process outlives the command that has created it, so PID 1 must reap it.
        .entrypoint(&["tini", "-s", "--"])
        .command(&Vec::from_iter(DEFAULT_COMMAND.split(' ')))
        .write_to(&file)?;
    Ok((file, packages))
}

fn name(program: &Program) -> String {
    format!("{}/cluster:{}", oci::components::LOCAL_REPOSITORY, program.version.replace('~', "-"))
}
