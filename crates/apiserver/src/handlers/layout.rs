//! Streams a list as YAML or indented JSON, item by item. The output equals that of formatting the whole list
//! at once.

use crate::{
    negotiation::{Format, Output},
    response,
};

/// Placeholder for the items while the enclosing list is formatted. No other array there contains a bare
/// number.
const MARK: &[u8] = b"0";

#[derive(Clone, Copy)]
pub(super) enum Layout {
    Indented,
    Yaml,
}

impl Layout {
    /// `None` for output that needs no reformatting.
    pub(super) fn of(output: Output) -> Option<Self> {
        match output.format {
            Format::Yaml => Some(Self::Yaml),
            Format::Json if output.pretty => Some(Self::Indented),
            _ => None,
        }
    }

    /// Formats a whole JSON document.
    fn whole(self, json: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Indented => Some(response::indent(json, 0)),
            Self::Yaml => response::yaml(json),
        }
    }

    /// Formats the text before and after the items of a non-empty list. `head` and `end` are that text in
    /// JSON.
    pub(super) fn around(self, head: &[u8], end: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let whole = String::from_utf8(self.whole(&[head, MARK, end].concat())?).ok()?;
        let (before, after) = match self {
            Self::Indented => whole.split_once("\n    0")?,
            Self::Yaml => whole.split_once("\n- 0\n")?,
        };
        Some(([before, "\n"].concat().into(), after.into()))
    }

    /// Formats one item from its JSON, and appends it.
    pub(super) fn item(self, json: &[u8], is_first: bool, out: &mut Vec<u8>) {
        match self {
            Self::Indented => {
                out.extend_from_slice(if is_first { b"    " } else { b",\n    " });
                out.extend(response::indent(json, 2));
            }
            Self::Yaml => {
                let yaml = response::yaml(&[b"[", json, b"]"].concat());
                out.extend(yaml.unwrap_or_else(|| [b"- ", json, b"\n"].concat()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn item_by_item_is_as_the_whole() {
        let head = r#"{"kind":"Table","columns":[{"about":"a\n- 0\n\n    0"}],"rows":["#;
        let end = "],\"tail\":{\"a\":0}}\n";
        let long = format!(r#"{{"z":"{}","a":[[],{{}}]}}"#, "word ".repeat(40));
        let deep = format!(r#"{{"a":{}{}}}"#, "[".repeat(150), "]".repeat(150));
        let all = [r#"{"a":"kept\n\n"}"#, &long, "{}", &deep, r#"{"a":"one\ntwo"}"#];
        for layout in [Layout::Indented, Layout::Yaml] {
            for count in 1..=all.len() {
                let (mut out, after) = layout.around(head.as_bytes(), end.as_bytes()).unwrap();
                for (at, item) in all[..count].iter().enumerate() {
                    layout.item(item.as_bytes(), at == 0, &mut out);
                }
                out.extend(after);
                let whole = layout.whole([head, &all[..count].join(","), end].concat().as_bytes());
                assert_eq!(String::from_utf8(out), String::from_utf8(whole.unwrap()));
            }
        }
    }
}
