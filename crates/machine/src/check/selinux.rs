//! Checks that SELinux, where it is enabled, can confine containers.

use linux::selinux::{self, ContainerLabels};
use settings::Settings;

use super::Finding;

const SUBJECT: &str = "SELinux";

/// Nothing on a machine without SELinux.
pub fn examine(settings: Option<&Settings>) -> Vec<Finding> {
    let is_requested = settings.is_none_or(|settings| crate::selinux::is_requested(&settings.node));
    let finding = || judge(selinux::is_enforcing(), is_requested, selinux::container_labels());
    Vec::from_iter(selinux::is_enabled().then(finding))
}

fn judge(is_enforcing: bool, is_requested: bool, labels: Option<ContainerLabels>) -> Finding {
    let mode = if is_enforcing { "enforcing" } else { "permissive" };
    match labels {
        _ if !is_requested => {
            Finding::ok(SUBJECT, format!("{mode}; --selinux=false leaves containers unlabelled"))
        }
        Some(labels) => Finding::ok(SUBJECT, format!("{mode}; the policy has {}", labels.process.kind)),
        None if is_enforcing => Finding::warning(
            SUBJECT,
            "the policy has no rules for containers, so they are not confined",
            "install container-selinux (Debian: semodule -e container), and restart Corten",
        ),
        None => Finding::ok(SUBJECT, "permissive; the policy has no rules for containers"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::assert_findings;

    #[test]
    fn containers_that_an_enforcing_policy_cannot_confine_are_a_warning() {
        let labels = ContainerLabels::parse("process = u:r:container_t:s0\nfile = u:o:file_t:s0");
        assert_findings(
            &[
                judge(true, true, labels),
                judge(true, true, None),
                judge(true, false, None),
                judge(false, true, None),
            ],
            &[
                "ok: SELinux: enforcing; the policy has container_t",
                "warning: SELinux: the policy has no rules",
                "ok: SELinux: enforcing; --selinux=false",
                "ok: SELinux: permissive",
            ],
        );
    }
}
