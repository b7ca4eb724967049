//! Tracks which pods use which volume, and the conflicts between them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use client::Key;

use super::plan::Source;

/// How a pod uses a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct VolumeUse {
    /// `user:role:type:level`, or empty if unspecified.
    pub(super) label: String,
    pub(super) policy: String,
}

/// The property on which two pods conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConflictProperty {
    Label,
    Policy,
}

impl ConflictProperty {
    fn property(self) -> &'static str {
        match self {
            ConflictProperty::Label => "SELinuxLabel",
            ConflictProperty::Policy => "SELinuxChangePolicy",
        }
    }

    /// The event's reason.
    pub(super) fn reason(self) -> &'static str {
        match self {
            ConflictProperty::Label => "SELinuxLabelConflict",
            ConflictProperty::Policy => "SELinuxChangePolicyConflict",
        }
    }
}

/// A conflict, from the point of view of one of the two pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Conflict {
    pub(super) what: ConflictProperty,
    pub(super) pod: Key,
    value: String,
    other: Key,
    other_value: String,
}

impl Conflict {
    /// The event's message. A pod in another namespace is not named.
    pub(super) fn message(&self) -> String {
        let (property, value, other) = (self.what.property(), &self.value, &self.other_value);
        let end = "If both pods land on the same node, only one of them may access the volume.";
        if self.pod.namespace == self.other.namespace {
            let pod = &self.other.name;
            return format!(
                "{property} \"{value}\" conflicts with pod {pod} that uses the same volume as this pod with {property} \
                 \"{other}\". {end}"
            );
        }
        format!(
            "{property}\"{value}\" conflicts with another pod that uses the same volume as this pod with a different \
             {property}. {end}"
        )
    }

    pub(super) fn labels(&self) -> [(&'static str, &str); 7] {
        [
            ("property", self.what.property()),
            ("pod1_namespace", &self.pod.namespace),
            ("pod1_name", &self.pod.name),
            ("pod1_value", &self.value),
            ("pod2_namespace", &self.other.namespace),
            ("pod2_name", &self.other.name),
            ("pod2_value", &self.other_value),
        ]
    }
}

/// Whether two labels definitely differ. Nodes fill in defaults for all missing parts except the level.
fn differ(one: &str, other: &str) -> bool {
    let parts = |label: &str| -> [String; 4] {
        let mut parts = label.splitn(4, ':').map(str::to_owned);
        std::array::from_fn(|_| parts.next().unwrap_or_default())
    };
    let ([a, b, c, level], [x, y, z, other_level]) = (parts(one), parts(other));
    let clash = |one: &String, other: &String| !one.is_empty() && !other.is_empty() && one != other;
    level != other_level || clash(&a, &x) || clash(&b, &y) || clash(&c, &z)
}

/// All volumes with their users.
#[derive(Default)]
pub(super) struct Users {
    /// Each with its driver.
    by_volume: BTreeMap<String, (String, BTreeMap<Key, VolumeUse>)>,
    by_pod: HashMap<Key, BTreeSet<String>>,
}

impl Users {
    /// Records how a pod uses a volume. Returns the new conflicts, each from both sides.
    pub(super) fn put(&mut self, source: Source, pod: &Key, used: VolumeUse) -> Vec<Conflict> {
        self.by_pod.entry(pod.clone()).or_default().insert(source.id.clone());
        let (driver, users) = self.by_volume.entry(source.id).or_default();
        *driver = source.driver;
        if users.insert(pod.clone(), used.clone()).as_ref() == Some(&used) {
            return Vec::new();
        }
        let others = users.iter().filter(|(other, _)| *other != pod);
        others.flat_map(|(other, theirs)| between((pod, &used), (other, theirs))).collect()
    }

    /// Removes a pod from all volumes.
    pub(super) fn remove(&mut self, pod: &Key) {
        for volume in self.by_pod.remove(pod).into_iter().flatten() {
            let Some((_, users)) = self.by_volume.get_mut(&volume) else { continue };
            users.remove(pod);
            if users.is_empty() {
                self.by_volume.remove(&volume);
            }
        }
    }

    /// The pods that use volumes of a CSI driver.
    pub(super) fn of_driver(&self, driver: &str) -> impl Iterator<Item = &Key> {
        self.by_volume.values().filter(move |(of, _)| of == driver).flat_map(|(_, users)| users.keys())
    }

    /// All current conflicts, each from both sides.
    pub(super) fn conflicts(&self) -> impl Iterator<Item = Conflict> + '_ {
        self.by_volume.values().flat_map(|(_, users)| {
            let pairs = users
                .iter()
                .enumerate()
                .flat_map(|(at, one)| users.iter().skip(at + 1).map(move |other| (one, other)));
            pairs.flat_map(|(one, other)| between(one, other))
        })
    }
}

fn between(one: (&Key, &VolumeUse), other: (&Key, &VolumeUse)) -> Vec<Conflict> {
    let mut found = Vec::new();
    let mut add = |what, value: fn(&VolumeUse) -> &String| {
        for ((pod, used), (other, theirs)) in [(one, other), (other, one)] {
            let (value, other_value) = (value(used).clone(), value(theirs).clone());
            found.push(Conflict { what, pod: pod.clone(), value, other: other.clone(), other_value });
        }
    };
    if one.1.policy != other.1.policy {
        add(ConflictProperty::Policy, |used| &used.policy);
    }
    if differ(&one.1.label, &other.1.label) {
        add(ConflictProperty::Label, |used| &used.label);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Upstream's `TestControllerSELinuxTranslator_Conflicts`.
    #[test]
    fn labels() {
        for (one, other, expect) in [
            ("", "", false),
            (":::s0:c1,c2", ":::s0:c1,c2", false),
            ("system_u:system_r:container_t:s0:c1,c2", ":::s0:c1,c2", false),
            ("system_u:system_r:container_t:s0:c1,c2", ":::s0:c98,c99", true),
            (":::s0:c1,c2", "", true),
            ("system_u:::s0", "user_u:::s0", true),
            ("system_u:::s0", ":system_r::s0", false),
        ] {
            assert_eq!((differ(one, other), differ(other, one)), (expect, expect), "{one} {other}");
        }
    }

    /// Upstream's `TestVolumeCache_AddVolumeSendConflicts` and the messages of its events.
    #[test]
    fn users() {
        let mut users = Users::default();
        let mut put = |pod: &str, volume: &str, policy: &str, label: &str| -> Vec<String> {
            let (namespace, name) = pod.split_once('/').unwrap();
            let source = Source { id: volume.into(), driver: "d".into(), labelled: true };
            let used = VolumeUse { label: label.into(), policy: policy.into() };
            let found = users.put(source, &Key::new(namespace, name), used);
            found.iter().map(|c| format!("{}: {} {}", c.pod, c.what.reason(), c.message())).collect()
        };
        let end = "If both pods land on the same node, only one of them may access the volume.";
        assert!(put("n/a", "v", "MountOption", ":::s0:c1").is_empty());
        assert!(put("n/b", "v", "MountOption", ":::s0:c1").is_empty());
        assert!(put("n/c", "w", "MountOption", ":::s0:c2").is_empty());
        let same = |one: &str, other: &str, pod: &str| {
            format!(
                "SELinuxLabel \":::{one}\" conflicts with pod {pod} that uses the same volume as this pod with \
                 SELinuxLabel \":::{other}\". {end}"
            )
        };
        let expect = [
            format!("n/a: SELinuxLabelConflict {}", same("s0:c1", "s0:c2", "b")),
            format!("n/b: SELinuxLabelConflict {}", same("s0:c2", "s0:c1", "a")),
        ];
        let mut got = put("n/b", "v", "MountOption", ":::s0:c2");
        got.sort();
        assert_eq!(got, expect);
        assert!(put("n/b", "v", "MountOption", ":::s0:c2").is_empty(), "the conflict was already reported");
        let got = put("m/d", "w", "Recursive", ":::s0:c2");
        let far = format!(
            "m/d: SELinuxChangePolicyConflict SELinuxChangePolicy\"Recursive\" conflicts with another pod that uses the \
             same volume as this pod with a different SELinuxChangePolicy. {end}"
        );
        assert_eq!((got.len(), &got[0]), (2, &far));
        assert_eq!(users.conflicts().count(), 4);
        assert_eq!(users.of_driver("d").count(), 4);
        users.remove(&Key::new("n", "a"));
        users.remove(&Key::new("m", "d"));
        assert_eq!(users.conflicts().count(), 0);
    }
}
