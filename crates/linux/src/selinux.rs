//! SELinux: the state of the kernel's policy, its labels for containers, and the labels of files.

mod label;
mod relabel;

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use nix::sys::statvfs::{FsFlags, statvfs};

pub use self::label::{ContainerLabels, Label};
pub use self::relabel::{label_of, relabel, relabel_once};
use crate::{Error, Result};

const FILE_SYSTEM: &str = "/sys/fs/selinux";
pub const CONFIGURATION: &str = "/etc/selinux";

/// Whether a policy is loaded, and this process is the machine's own. A container, in which the labels are the
/// host's to manage, sees no SELinux file system, or a read-only one.
pub fn is_enabled() -> bool {
    static IS_ENABLED: LazyLock<bool> = LazyLock::new(|| {
        let enforce = Path::new(FILE_SYSTEM).join("enforce");
        statvfs(&enforce).is_ok_and(|found| !found.flags().contains(FsFlags::ST_RDONLY))
            && !crate::own_ids::is_in_user_namespace()
            // Without a policy, every process is `kernel`.
            && fs::read_to_string("/proc/self/attr/current").is_ok_and(|own| own.contains(':'))
    });
    *IS_ENABLED
}

pub fn is_enforcing() -> bool {
    fs::read(Path::new(FILE_SYSTEM).join("enforce")).is_ok_and(|mode| mode == b"1")
}

/// Whether the loaded policy knows this label.
pub fn is_valid(label: &str) -> bool {
    let file = fs::File::options().write(true).open(Path::new(FILE_SYSTEM).join("context"));
    file.and_then(|mut file| std::io::Write::write_all(&mut file, label.as_bytes())).is_ok()
}

/// The policy's labels for containers, if SELinux is enabled and the policy can confine containers.
pub fn container_labels() -> Option<ContainerLabels> {
    if !is_enabled() {
        return None;
    }
    let root = Path::new(CONFIGURATION);
    let configuration = fs::read_to_string(root.join("config")).unwrap_or_default();
    let policy = label::setting(&configuration, "SELINUXTYPE").unwrap_or("targeted");
    // The first file belongs to container-selinux.
    let text = fs::read_to_string("/usr/share/containers/selinux/contexts")
        .or_else(|_| fs::read_to_string(root.join(policy).join("contexts/lxc_contexts")));
    let labels = ContainerLabels::parse(&text.ok()?)?;
    // Fedora's base policy has `container_t`, but its rules come with container-selinux, as `spc_t` does.
    let privileged = Label { kind: "spc_t".into(), ..labels.process.clone() };
    [&labels.process, &labels.file, &privileged].iter().all(|it| is_valid(&it.to_string())).then_some(labels)
}

/// Sets the label of every program that this thread executes from now on, or a thread that it starts later.
pub fn set_exec_label(label: &str) -> Result<()> {
    fs::write("/proc/thread-self/attr/exec", label)
        .map_err(|error| Error::new(format!("choosing the SELinux label {label} for programs"), error))
}
