//! NFS volumes, against the guest's own kernel server.

use anyhow::{Context, Result, ensure};

use super::Scenario;
use super::bare_cluster::{self as bare, expect};
use super::guest::{Guest, eventually};

const SERVE: &str = "rm -rf /export; mkdir -p /export/share; systemctl start nfs-server
                     exportfs -o rw,no_root_squash,no_subtree_check 127.0.0.1:/export/share";
const SILENCE: &str =
    "nft 'add table inet silence; add chain inet silence in { type filter hook input priority 0; }
                            add rule inet silence in tcp dport 2049 drop'";
const CLEAN_UP: &str = "nft destroy table inet silence; systemctl stop nfs-server; rm -rf /export";

pub fn volumes(Scenario { guest, .. }: &Scenario) -> Result<()> {
    guest.sh(SERVE).context("starting the NFS server; a guest image that lacks it must be deleted")?;
    let checked = check(guest);
    checked.and(guest.sh(CLEAN_UP).map(drop))
}

fn nfs_mounts(guest: &Guest) -> Result<String> {
    guest.sh("grep ' nfs4\\? ' /proc/mounts || true")
}

fn check(guest: &Guest) -> Result<()> {
    bare::start(guest, "corten up --detach")?;
    bare::create(guest, "nfs.yaml", &["nfs-user", "nfs-reader"])?;
    guest.expect("grep nfs/share /proc/mounts", "vers=4.1,rsize=32768")?;
    bare::exec(guest, "nfs-user", "echo written >/share/file")?;
    guest.expect("cat /export/share/file", "written")?;
    let script = "cat /share/file; touch /share/other 2>/dev/null || echo read-only";
    expect(guest, "nfs-reader", script, "written\nread-only")?;
    eventually("the pod without an export has mount's error", || {
        let events = bare::events(guest, "nfs-missing")?;
        ensure!(events.contains("mount.nfs"), "its events are: {events}");
        Ok(())
    })?;

    guest.kubectl(&["delete", "pod", "nfs-missing", "nfs-reader"])?;
    guest.sh("corten stop; corten up --detach")?;
    bare::wait_for_pod(guest, "nfs-user")?;
    expect(guest, "nfs-user", "cat /share/file", "written")?;
    eventually("only the volume of the remaining pod is mounted", || {
        let mounts = nfs_mounts(guest)?;
        ensure!(mounts.lines().count() == 1, "mounted are:\n{mounts}");
        Ok(())
    })?;

    guest.sh(SILENCE)?;
    bare::remove(guest).context("purging while the server does not respond")?;
    let mounts = nfs_mounts(guest)?;
    ensure!(mounts.is_empty(), "still mounted:\n{mounts}");
    guest.expect("test ! -L /var/lib/kubelet; cat /export/share/file", "written")
}
