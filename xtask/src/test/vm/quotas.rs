//! The size of local volumes, on a kernel with project quotas.

use anyhow::Result;

use super::Scenario;
use crate::test::build;

const TESTS: &str = "/root/kubelet-tests";

pub fn enforced_sizes(Scenario { guest, .. }: &Scenario) -> Result<()> {
    guest.put(&build::all_targets()?.tests("kubelet")?, TESTS)?;
    for mkfs in ["mkfs.xfs -q", "mkfs.ext4 -q -O quota,project"] {
        guest.sh(&format!(
            "rm -f /root/quota.img && truncate -s 320M /root/quota.img && {mkfs} /root/quota.img && \
             mkdir -p /mnt/quota && mount -o loop,prjquota /root/quota.img /mnt/quota"
        ))?;
        let checked = guest.expect(
            &format!("CORTEN_TEST_QUOTA_DIR=/mnt/quota {TESTS} --test-threads=1 under_a_quota"),
            "2 passed",
        );
        checked.and(guest.sh("umount /mnt/quota && rm /root/quota.img"))?;
    }
    Ok(())
}
