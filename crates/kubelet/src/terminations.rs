//! Counts container terminations for `kubelet_terminated_containers_total`.

use api::core::v1::{ContainerStateTerminated, ContainerStatus, PodStatus};

use crate::metrics::family::Counter;

pub struct Terminations(Counter<3>);

impl Default for Terminations {
    fn default() -> Terminations {
        Terminations(Counter::new(
            "kubelet_terminated_containers_total",
            "Cumulative number of container terminations.",
            ["container_type", "exit_code", "reason"],
        ))
    }
}

fn end(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    status.state.as_ref()?.terminated.as_ref()
}

impl Terminations {
    /// Counts, as upstream, the containers that `new` shows as terminated and `old` did not.
    pub fn count(&self, old: &PodStatus, new: &PodStatus) {
        for (sort, old, new) in [
            ("container", &old.container_statuses, &new.container_statuses),
            ("init_container", &old.init_container_statuses, &new.init_container_statuses),
            ("ephemeral_container", &old.ephemeral_container_statuses, &new.ephemeral_container_statuses),
        ] {
            for status in new.iter().flatten() {
                let Some(ended) = end(status) else { continue };
                if old.iter().flatten().any(|before| before.name == status.name && end(before).is_some()) {
                    continue;
                }
                let reason = ended.reason.as_deref().unwrap_or_default();
                self.0.add([sort, &ended.exit_code.to_string(), reason], 1);
            }
        }
    }

    pub fn write(&self, page: &mut String) {
        self.0.write(page);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn an_end_counts_once() {
        let status = json!({"containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"terminated": {"exitCode": 139, "reason": "Error"}}}]});
        let ended: PodStatus = tree::from_value(status).expect("a status");
        let (all, mut page) = (Terminations::default(), String::new());
        all.count(&PodStatus::default(), &ended);
        all.count(&ended, &ended);
        all.write(&mut page);
        let line = "_total{container_type=\"container\",exit_code=\"139\",reason=\"Error\"} 1\n";
        assert!(page.ends_with(line), "{page}");
    }
}
