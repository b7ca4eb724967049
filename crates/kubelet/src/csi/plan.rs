//! Decides the next calls to a driver for one volume.

use std::collections::BTreeMap;

use ordered::StableSort;

use super::layout::{StagingArea, Target};

/// What the kubelet knows about a staging or target path. Unless it is `Absent`, the driver must undo it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Presence {
    #[default]
    Absent,
    /// A call to set it up is running, or ended without a clear result.
    Attempted,
    /// It was found on disk after a restart, or its setup or removal is incomplete.
    Unconfirmed,
    Present,
}

impl Presence {
    /// The state during a call that sets the path up.
    pub fn attempt(self) -> Presence {
        if self == Presence::Absent { Presence::Attempted } else { self }
    }

    /// Whether the path can be forgotten after the driver has refused a setup for good. A path that once was
    /// set up stays, whatever a later call says.
    pub fn is_undone_by_refusal(self) -> bool {
        self == Presence::Attempted
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Demand {
    /// Found on disk. The pod may be running, so nothing is done until it is required or released.
    #[default]
    Unknown,
    Required,
    /// The pod's containers have stopped.
    Released,
}

/// One pod's use of the volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Publication {
    pub presence: Presence,
    pub demand: Demand,
    /// `ReadWriteOncePod`.
    pub is_exclusive: bool,
    /// Whether containers may start. No later failure takes this back.
    pub is_ready: bool,
    pub needs_republish: bool,
    pub needs_size_check: bool,
    /// The SELinux label that the target is or will be mounted with; empty for none.
    pub label: String,
    /// The label that follows from the pod's spec. See [`VolumeState::choose_label`].
    pub requested_label: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeState {
    /// Inline volumes are neither attached nor staged.
    pub is_inline: bool,
    /// Has no `Absent` entries.
    pub staging: BTreeMap<StagingArea, Presence>,
    /// The SELinux label that the file system is staged with, if it is staged.
    pub staging_label: String,
    pub publications: BTreeMap<Target, Publication>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    Unpublish(Target),
    Unstage(StagingArea),
    /// Reports that another pod has the `ReadWriteOncePod` volume.
    Refuse(Target),
    /// Reports that another pod uses the volume with the given SELinux label.
    ReportLabelConflict(Target, String),
    /// Waits for the attachment, and stages with this pod's parameters.
    Stage(Target),
    Publish(Target),
    Expand(Target),
}

impl VolumeState {
    /// Releases a pod's publications, and returns whether it had any.
    pub fn release(&mut self, pod_uid: &str) -> bool {
        let mut had_any = false;
        self.publications.retain(|target, publication| {
            if target.pod_uid != pod_uid {
                return true;
            }
            had_any = true;
            (publication.demand, publication.is_ready) = (Demand::Released, false);
            publication.presence != Presence::Absent
        });
        had_any
    }

    /// Returns the SELinux label to mount a target with. A mounted target keeps its label. Pods that request the
    /// same label get the same, so that a rolling update goes on if the old pod was mounted without one.
    pub fn choose_label(&mut self, target: &Target, requested: String) -> String {
        let mut mounted = self.publications.values().filter(|it| it.presence != Presence::Absent);
        let peer = mounted.find(|it| it.demand == Demand::Required && it.requested_label == requested);
        let label = peer.map_or(&requested, |peer| &peer.label).clone();
        let publication = self.publications.entry(target.clone()).or_default();
        if publication.presence == Presence::Absent {
            publication.label = label;
        }
        publication.requested_label = requested;
        publication.label.clone()
    }

    /// Whether the file system is staged with another label than a pod that waits for it needs.
    fn needs_restaging(&self, target: &Target, publication: &Publication) -> bool {
        let is_staged = !target.is_block && self.staging.contains_key(&StagingArea::Filesystem);
        is_staged && publication.presence == Presence::Absent && publication.label != self.staging_label
    }

    fn is_needed(&self, area: &StagingArea) -> bool {
        let mut all = self.publications.iter();
        all.any(|(target, it)| target.staging_area() == *area && !self.needs_restaging(target, it))
    }

    /// The label of the other pods, if it keeps a target from being mounted. A file system has only one.
    fn conflicting_label(&self, target: &Target, publication: &Publication) -> Option<&String> {
        if target.is_block || publication.presence != Presence::Absent {
            return None;
        }
        if self.needs_restaging(target, publication) && self.is_needed(&StagingArea::Filesystem) {
            return Some(&self.staging_label);
        }
        let mounted =
            self.publications.iter().filter(|(at, it)| !at.is_block && it.presence != Presence::Absent);
        mounted.map(|(_, other)| &other.label).find(|label| **label != publication.label)
    }

    /// Records that nothing is left at a target.
    pub fn mark_absent(&mut self, target: &Target) {
        match self.publications.get_mut(target) {
            Some(publication) if publication.demand == Demand::Required => {
                publication.presence = Presence::Absent;
            }
            _ => _ = self.publications.remove(target),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.staging.is_empty() && self.publications.is_empty()
    }
}

/// The actions that are possible now, most urgent first. They are independent: one that keeps failing does
/// not hold up the others.
pub fn plan(state: &VolumeState) -> Vec<Action> {
    let mut actions = Vec::new();
    for (target, publication) in &state.publications {
        match publication.demand {
            Demand::Unknown => {}
            Demand::Released => actions.push(Action::Unpublish(target.clone())),
            Demand::Required => actions.extend(next_step(state, target, publication)),
        }
    }
    actions.extend(state.staging.keys().filter(|area| !state.is_needed(area)).cloned().map(Action::Unstage));
    actions.stable_sort();
    actions
}

fn next_step(state: &VolumeState, target: &Target, publication: &Publication) -> Option<Action> {
    let is_held_by_another = || {
        let mut all = state.publications.iter();
        all.any(|(other, held)| other.pod_uid != target.pod_uid && held.presence != Presence::Absent)
    };
    let is_staged = state.is_inline || state.staging.get(&target.staging_area()) == Some(&Presence::Present);
    let action =
        if publication.is_exclusive && publication.presence == Presence::Absent && is_held_by_another() {
            Action::Refuse
        } else if let Some(label) = state.conflicting_label(target, publication) {
            return Some(Action::ReportLabelConflict(target.clone(), label.clone()));
        } else if state.needs_restaging(target, publication) {
            return None;
        } else if !is_staged {
            Action::Stage
        } else if publication.presence != Presence::Present || publication.needs_republish {
            Action::Publish
        } else if publication.needs_size_check {
            Action::Expand
        } else {
            return None;
        };
    Some(action(target.clone()))
}

#[cfg(test)]
mod tests {
    use super::Demand::{Released, Required, Unknown};
    use super::Presence::{Absent, Attempted, Present, Unconfirmed};
    use super::*;

    /// The pods are named a, b and so on.
    fn state(staging: Presence, pods: &[(Demand, Presence)]) -> VolumeState {
        let publication = |(name, &(demand, presence)): (char, &(Demand, Presence))| {
            let target = Target { pod_uid: name.into(), name: "pv".into(), is_block: false };
            (target, Publication { demand, presence, ..Publication::default() })
        };
        VolumeState {
            is_inline: false,
            staging_label: String::new(),
            staging: (staging != Absent).then_some((StagingArea::Filesystem, staging)).into_iter().collect(),
            publications: ('a'..).zip(pods).map(publication).collect(),
        }
    }

    fn planned(state: &VolumeState) -> String {
        let text = |action: Action| match action {
            Action::Unstage(_) => "unstage".to_owned(),
            Action::Unpublish(target) => format!("unpublish {}", target.pod_uid),
            Action::Refuse(target) => format!("refuse {}", target.pod_uid),
            Action::ReportLabelConflict(target, label) => {
                format!("{} conflicts with {label:?}", target.pod_uid)
            }
            Action::Stage(target) => format!("stage {}", target.pod_uid),
            Action::Publish(target) => format!("publish {}", target.pod_uid),
            Action::Expand(target) => format!("expand {}", target.pod_uid),
        };
        Vec::from_iter(plan(state).into_iter().map(text)).join(", ")
    }

    #[test]
    fn pods_share_the_staging_and_uncertain_results_are_undone() {
        for (staging, pods, expect) in [
            (Absent, vec![], ""),
            (Absent, vec![(Required, Absent)], "stage a"),
            (Attempted, vec![(Required, Absent)], "stage a"),
            (Present, vec![(Required, Absent)], "publish a"),
            (Present, vec![(Required, Attempted)], "publish a"),
            (Present, vec![(Required, Present)], ""),
            (Present, vec![(Required, Present), (Required, Absent)], "publish b"),
            (Present, vec![(Required, Absent), (Released, Present)], "unpublish b, publish a"),
            (Present, vec![(Released, Attempted)], "unpublish a"),
            (Present, vec![], "unstage"),
            (Attempted, vec![], "unstage"),
            // After a restart.
            (Unconfirmed, vec![], "unstage"),
            (Unconfirmed, vec![(Unknown, Unconfirmed)], ""),
            (Unconfirmed, vec![(Required, Unconfirmed)], "stage a"),
            (Present, vec![(Required, Unconfirmed), (Unknown, Unconfirmed)], "publish a"),
            (Unconfirmed, vec![(Released, Unconfirmed), (Unknown, Unconfirmed)], "unpublish a"),
        ] {
            assert_eq!(planned(&state(staging, &pods)), expect, "{staging:?} {pods:?}");
        }
    }

    #[test]
    fn read_write_once_pod_admits_one_pod() {
        for (pods, expect) in [
            ([(Required, Absent), (Required, Absent)], "publish a, publish b"),
            ([(Required, Attempted), (Required, Absent)], "refuse b, publish a"),
            ([(Required, Present), (Required, Absent)], "refuse b"),
            ([(Unknown, Unconfirmed), (Required, Absent)], "refuse b"),
            ([(Released, Present), (Required, Absent)], "unpublish a, refuse b"),
        ] {
            let mut state = state(Present, &pods);
            state.publications.values_mut().for_each(|publication| publication.is_exclusive = true);
            assert_eq!(planned(&state), expect, "{pods:?}");
        }
    }

    #[test]
    fn a_volume_has_one_selinux_label_at_a_time() {
        let waits = (Required, Absent);
        for (staging, pods, labels, expect) in [
            (Absent, vec![waits, waits], ["x", "y"], "stage a, stage b"),
            (Attempted, vec![waits, waits], ["x", "y"], "b conflicts with \"x\", stage a"),
            (Present, vec![(Required, Present), waits], ["x", "x"], "publish b"),
            (Present, vec![(Required, Present), waits], ["x", ""], "b conflicts with \"x\""),
            (Present, vec![(Released, Present), waits], ["x", "y"], "unpublish a, b conflicts with \"x\""),
            (Present, vec![waits], ["y", ""], "unstage"),
            // After a restart, with a driver that does not stage.
            (Absent, vec![(Unknown, Unconfirmed), waits], ["", "y"], "b conflicts with \"\""),
        ] {
            let mut state = VolumeState { staging_label: "x".into(), ..state(staging, &pods) };
            state.publications.values_mut().zip(labels).for_each(|(it, label)| it.label = label.into());
            assert_eq!(planned(&state), expect, "{staging:?} {pods:?} {labels:?}");
        }
    }

    #[test]
    fn a_mount_without_a_label_is_kept_and_shared_with_equal_pods() {
        let mut state = state(Present, &[(Required, Unconfirmed)]);
        let mut choose = |(pod, label): (&str, &str)| {
            state.choose_label(
                &Target { pod_uid: pod.into(), name: "pv".into(), is_block: false },
                label.into(),
            )
        };
        assert_eq!([("a", "x"), ("b", "x"), ("c", "y")].map(&mut choose), ["", "", "y"]);
    }

    #[test]
    fn a_published_volume_is_refreshed_on_request() {
        for (needs_republish, needs_size_check, expect) in
            [(true, true, "publish a"), (false, true, "expand a"), (false, false, "")]
        {
            let mut state = state(Present, &[(Required, Present)]);
            for publication in state.publications.values_mut() {
                (publication.needs_republish, publication.needs_size_check) =
                    (needs_republish, needs_size_check);
            }
            assert_eq!(planned(&state), expect);
        }
    }

    #[test]
    fn inline_volumes_are_not_staged_and_block_volumes_have_their_own_area() {
        assert_eq!(
            planned(&VolumeState { is_inline: true, ..state(Absent, &[(Required, Absent)]) }),
            "publish a"
        );
        let mut state = state(Present, &[]);
        let block = Target { pod_uid: "a".into(), name: "pv".into(), is_block: true };
        state.publications.insert(block, Publication { demand: Required, ..Publication::default() });
        assert_eq!(planned(&state), "unstage, stage a");
    }

    #[test]
    fn a_pod_that_was_never_published_is_released_at_once() {
        let mut state = state(Present, &[(Required, Absent), (Required, Attempted)]);
        assert_eq!(["a", "b", "c"].map(|pod| state.release(pod)), [true, true, false]);
        assert_eq!(planned(&state), "unpublish b");
        state.mark_absent(&Target { pod_uid: "b".into(), name: "pv".into(), is_block: false });
        assert_eq!(planned(&state), "unstage");
    }
}
