//! The files that a pod's containers share: three in `/etc`, and `/dev/shm`.

use std::path::{Path, PathBuf};

use cri::v1;
use nix::mount::MsFlags;

use super::Sandbox;
use crate::error::{Context as _, Result};
use crate::files;
use crate::spec::mounts::Mount;

const FILES: [&str; 3] = ["hostname", "hosts", "resolv.conf"];

pub fn create(sandbox: &Sandbox) -> Result<()> {
    let of_host = |name: &str| {
        let path = Path::new("/etc").join(name);
        files::optional(std::fs::read(&path)).map(Option::unwrap_or_default).at("reading", &path)
    };
    let resolver = match &sandbox.record.config.dns_config {
        Some(dns) => resolv_conf(dns).into_bytes(),
        None => of_host("resolv.conf")?,
    };
    let contents = [format!("{}\n", sandbox.hostname()).into_bytes(), of_host("hosts")?, resolver];
    let (uid, gid) =
        sandbox.namespaces.id_mappings.map_or((0, 0), |ids| (ids.uids.host_id, ids.gids.host_id));
    for (name, content) in FILES.into_iter().zip(contents) {
        let path = sandbox.dir.join(name);
        files::write(&path, &content, 0o644)?;
        std::os::unix::fs::chown(&path, Some(uid), Some(gid)).at("changing the owner of", &path)?;
    }
    if sandbox.namespaces.has_ipc {
        files::create_dir(&sandbox.shm(), 0o700)?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC | MsFlags::MS_NODEV;
        let options = format!("mode=1777,size=65536k,uid={uid},gid={gid}");
        linux::mount::mount("shm", &sandbox.shm(), "tmpfs", flags, &options)?;
    }
    Ok(())
}

fn resolv_conf(dns: &v1::DnsConfig) -> String {
    let line =
        |key: &str, values: &[String]| (!values.is_empty()).then(|| format!("{key} {}\n", values.join(" ")));
    let servers = dns.servers.iter().map(|server| format!("nameserver {server}\n"));
    line("search", &dns.searches).into_iter().chain(servers).chain(line("options", &dns.options)).collect()
}

impl Sandbox {
    fn shm(&self) -> PathBuf {
        if self.namespaces.has_ipc { self.namespaces.dir.join("shm") } else { "/dev/shm".into() }
    }

    /// A container's own mounts take precedence over these.
    pub fn shared_mounts(&self, read_only: bool) -> Vec<Mount> {
        let etc =
            FILES.map(|name| Mount::private_bind(&format!("/etc/{name}"), self.dir.join(name), read_only));
        let shm = self.shm().exists().then(|| Mount::private_bind("/dev/shm", self.shm(), false));
        etc.into_iter().chain(shm).collect()
    }
}
