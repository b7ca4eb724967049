//! Mounts `nfs` volumes, once per pod. As upstream, the `mount` program does it, because mount.nfs resolves
//! the server's name, negotiates the version and starts the lock daemon.

use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::core::v1::NFSVolumeSource;

use super::{program, setup};

const POD_MOUNTS: &str = "volumes/kubernetes.io~nfs";
/// After this time the unmount is forced, as upstream.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(60);

fn remote(source: &NFSVolumeSource) -> String {
    match source.server.parse::<Ipv6Addr>() {
        Ok(_) => format!("[{}]:{}", source.server, source.path),
        Err(_) => format!("{}:{}", source.server, source.path),
    }
}

/// `name` is that of the PersistentVolume, or of the inline volume. The mount itself is never accessed, so a
/// server that is down does not block a pod that has it already.
pub async fn mount(
    pod_dir: &Path,
    name: &str,
    source: &NFSVolumeSource,
    options: &[String],
) -> Result<PathBuf, String> {
    let path = pod_dir.join(POD_MOUNTS).join(name);
    if setup::is_mounted(&path)? {
        return Ok(path);
    }
    std::fs::create_dir_all(&path).map_err(setup::io("creating", &path))?;
    match program::mount(&remote(source), &path, "nfs", options).await {
        Ok(()) => Ok(path),
        Err(error) if linux::program::find("mount.nfs").is_some() => Err(error),
        Err(error) => Err(format!(
            "mount.nfs is missing on the node: install the package nfs-common or nfs-utils ({error})"
        )),
    }
}

/// Unmounts a pod's NFS volumes, even if their server is gone.
pub async fn unmount_all(pod_dir: &Path) -> Result<(), String> {
    for entry in std::fs::read_dir(pod_dir.join(POD_MOUNTS)).into_iter().flatten().flatten() {
        let path = setup::resolve_parent(&entry.path());
        if !setup::is_mounted(&path)? {
            continue;
        }
        let path = path.to_string_lossy();
        match program::run("umount", &[&path], UNMOUNT_TIMEOUT).await {
            Err(error) if error.code.is_none() => {
                program::run("umount", &["-f", &path], UNMOUNT_TIMEOUT).await
            }
            ended => ended,
        }
        .map_err(|error| error.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_address_gets_brackets() {
        for (server, expect) in [("nas", "nas:/a"), ("10.0.0.1", "10.0.0.1:/a"), ("fd00::1", "[fd00::1]:/a")]
        {
            let source = NFSVolumeSource { server: server.into(), path: "/a".into(), read_only: None };
            assert_eq!(remote(&source), expect);
        }
    }
}
