//! Reads the messages of upstream's `generated.proto` files, whose generator writes one field on a line.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::Regex;

#[derive(Debug, PartialEq)]
pub struct Field {
    pub is_repeated: bool,
    pub is_map: bool,
    /// Of a map's values. A message of another package starts with a dot.
    pub kind: String,
}

static FIELD: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^  (?:(optional|repeated) (\S+)|map<string, (\S+)>) \w+ = (\d+);")
        .expect("the pattern is tested")
});

/// The fields by their tag, for each message by its name within the package.
pub fn messages(source: &str) -> BTreeMap<&str, BTreeMap<u32, Field>> {
    let (mut messages, mut lines) = (BTreeMap::new(), source.lines());
    while let Some(name) = lines.find_map(|line| line.strip_prefix("message ")?.strip_suffix(" {")) {
        messages.insert(name, lines.by_ref().take_while(|line| *line != "}").filter_map(field).collect());
    }
    messages
}

fn field(line: &str) -> Option<(u32, Field)> {
    let found = FIELD.captures(line)?;
    let field = Field {
        is_repeated: found.get(1).is_some_and(|label| label.as_str() == "repeated"),
        is_map: found.get(3).is_some(),
        kind: found.get(2).or(found.get(3))?.as_str().to_owned(),
    };
    Some((found[4].parse().ok()?, field))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn what_is_written_is_read(
            written in prop::collection::btree_map(
                "[A-Z][a-z]{0,4}",
                prop::collection::btree_map(1..999u32, (0..3usize, "[.a-zA-Z0-9_]{1,9}"), 0..4),
                0..4,
            )
        ) {
            let (mut source, mut expected) = ("syntax = \"proto2\";\n".to_owned(), BTreeMap::new());
            for (name, fields) in &written {
                source += &format!("// message Comment {{\nmessage {name} {{\n");
                let message: &mut BTreeMap<_, _> = expected.entry(name.as_str()).or_default();
                for (tag, (form, kind)) in fields {
                    let forms = [format!("optional {kind}"), format!("repeated {kind}"), format!("map<string, {kind}>")];
                    source += &format!("  // optional string comment = 1000;\n  {} name = {tag};\n\n", forms[*form]);
                    message.insert(*tag, Field { is_repeated: *form == 1, is_map: *form == 2, kind: kind.clone() });
                }
                source += "}\n";
            }
            prop_assert_eq!(messages(&source), expected);
        }
    }
}
