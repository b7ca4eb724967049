//! What objects are indexed by, and which index serves a pair of selectors.

use apimachinery::{fields, labels, schema::ResourceRef};
use etcd::{KeyValue, Term};

use super::frames::stored_message;
use super::selection::{is_opaque, text_path};
use super::{name_in, selectable_fields};
use crate::store_format::scan;

/// An object with more labels is not indexed by them: every lookup returns it.
const MAX_LABELS: usize = 256;
/// The labels of a selector among which the rarest is chosen.
const MAX_CANDIDATE_LABELS: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dimension {
    /// The name, in any namespace.
    Name,
    Labels,
    /// A selectable field.
    Field(String),
}

impl Dimension {
    /// The dimension that is likely to narrow a selection most, and terms that all selected objects have in it.
    /// `None` if the selectors require no value.
    pub(super) fn choose(labels: &labels::Selector, fields: &fields::Selector) -> Option<(Self, Vec<Term>)> {
        let required =
            || fields.terms().iter().filter(|term| !term.not && term.field != "metadata.namespace");
        let by_field = |term: &fields::Term| {
            let dimension =
                if term.field == "metadata.name" { Self::Name } else { Self::Field(term.field.clone()) };
            (dimension, vec![text_term(term.value.as_bytes())])
        };
        let by_labels = || {
            let exact =
                labels.requirements().iter().filter_map(|it| Some(label_term(it.key(), it.exact_value()?)));
            let terms: Vec<Term> = exact.take(MAX_CANDIDATE_LABELS).collect();
            (!terms.is_empty()).then_some((Self::Labels, terms))
        };
        required()
            .find(|term| names_an_object(term))
            .map(by_field)
            .or_else(by_labels)
            .or_else(|| required().next().map(by_field))
    }

    /// The function that reads a version's terms.
    pub(super) fn reader(
        &self,
        resource: ResourceRef,
    ) -> impl Fn(&KeyValue, &mut Vec<Term>) + Send + Sync + use<> {
        let dimension = self.clone();
        let path = if let Self::Field(field) = self { text_path(&resource, field) } else { None };
        move |kv, terms| match &dimension {
            _ if is_opaque(&resource, kv) => terms.push(Term::ANY),
            Self::Name => terms.push(text_term(name_in(&resource, &kv.key).1.as_bytes())),
            Self::Labels => {
                terms.extend(
                    scan::labels(&kv.value).take(MAX_LABELS + 1).map(|(key, value)| label_term(key, value)),
                );
                if terms.len() > MAX_LABELS {
                    *terms = vec![Term::ANY];
                }
            }
            Self::Field(field) => {
                let stored = path.as_ref().and_then(|path| path.read(stored_message(&resource, kv)?));
                terms.push(stored.map_or_else(
                    || {
                        text_term(
                            selectable_fields(&resource, kv).remove(field).unwrap_or_default().as_bytes(),
                        )
                    },
                    text_term,
                ));
            }
        }
    }
}

/// Whether few objects share the value, as with `spec.nodeName` and unlike `status.phase`.
fn names_an_object(term: &fields::Term) -> bool {
    !term.value.is_empty() && [".name", "Name", ".uid", "IP"].iter().any(|end| term.field.ends_with(end))
}

fn text_term(text: &[u8]) -> Term {
    Term::of(text)
}

fn label_term(key: &str, value: &str) -> Term {
    Term::of((key, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_narrowest_requirement_chooses_the_index() {
        let field = |name: &str| Some(Dimension::Field(name.into()));
        for (labels, fields, expected) in [
            ("", "", None),
            ("a,b!=c,d in (e,f)", "status.phase!=Failed,metadata.namespace=n", None),
            ("a=b", "spec.nodeName=n", field("spec.nodeName")),
            ("a=b", "metadata.name=n", Some(Dimension::Name)),
            ("a in (b)", "spec.nodeName=,status.phase=Running", Some(Dimension::Labels)),
            ("a", "spec.nodeName=", field("spec.nodeName")),
            ("", "involvedObject.kind=Pod,involvedObject.name=p", field("involvedObject.name")),
        ] {
            let selectors =
                (labels::Selector::parse(labels).unwrap(), fields::Selector::parse(fields).unwrap());
            let chosen = Dimension::choose(&selectors.0, &selectors.1).map(|(dimension, _)| dimension);
            assert_eq!(chosen, expected, "{labels} {fields}");
        }
    }
}
