//! Labels as text, and the policy's files that name them. Pure.

use std::fmt;

/// `user:role:type:level`, which SELinux also calls a context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    pub user: String,
    pub role: String,
    /// The type.
    pub kind: String,
    /// Such as `s0:c1,c2`. Empty under a policy without levels.
    pub level: String,
}

impl Label {
    /// `None` also for characters that no label has, so that a label is safe between quotes in mount options.
    pub fn parse(text: &str) -> Option<Label> {
        if !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":_-.,".contains(&byte)) {
            return None;
        }
        let mut parts = text.splitn(4, ':').map(|part| (!part.is_empty()).then(|| part.to_owned()));
        let (user, role, kind) = (parts.next()??, parts.next()??, parts.next()??);
        Some(Label { user, role, kind, level: parts.next().unwrap_or(Some(String::new()))? })
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Label { user, role, kind, level } = self;
        write!(f, "{user}:{role}:{kind}{}{level}", if level.is_empty() { "" } else { ":" })
    }
}

/// The label of a container's processes, and that of its files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerLabels {
    pub process: Label,
    pub file: Label,
}

impl ContainerLabels {
    /// Reads the format of lxc_contexts(5).
    pub fn parse(text: &str) -> Option<ContainerLabels> {
        let label = |key| Label::parse(setting(text, key)?);
        Some(ContainerLabels { process: label("process")?, file: label("file")? })
    }
}

/// The last value of `key` in lines of `key = "value"`. The spaces and the quotes are optional.
pub(super) fn setting<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = text.lines().rev().filter_map(|line| line.split_once('='));
    pairs.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim().trim_matches('"'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn the_labels_of_containers_are_found_among_others() {
        let text = "# process = \"a:b:old_t:s0\"\nkvm_process = \"a:b:kvm_t:s0\"\nprocess = \"u:r:c_t:s0\"\r\n\
                    file=\"u:o:f_t:s0\"\nro_file=\"u:o:ro_t:s0\"\n";
        let labels = ContainerLabels::parse(text).unwrap();
        assert_eq!([labels.process.to_string(), labels.file.to_string()], ["u:r:c_t:s0", "u:o:f_t:s0"]);
        assert_eq!(ContainerLabels::parse("process = \"u:r:c_t:s0\""), None);
    }

    #[test]
    fn a_level_is_optional_and_may_have_colons() {
        for (text, level) in [
            ("u:r:t", Some("")),
            ("u:r:t:s0-s0:c1,c3.c9", Some("s0-s0:c1,c3.c9")),
            ("u:r:t:", None),
            ("u::t:s0", None),
            ("u:r", None),
            ("u:r:t:s0\",suid,context=\"u:r:t", None),
            ("u:r:t:s0\0", None),
        ] {
            assert_eq!(Label::parse(text).map(|label| label.level).as_deref(), level, "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_label_is_printed_as_it_was_read(text in "([a-c0_,.\" -]{0,3}:){0,5}[a-c]{0,2}|\\PC{0,20}") {
            let printed = Label::parse(&text).map(|label| label.to_string());
            prop_assert!(printed.is_none_or(|printed| printed == text && !text.contains(['"', ' '])));
        }
    }
}
