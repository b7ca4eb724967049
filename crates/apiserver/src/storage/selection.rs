//! Matches stored objects against the selectors of a list or watch. The cheapest method is chosen once.

use std::sync::atomic::Ordering;

use apimachinery::{codec::protobuf::TextPath, fields, labels, schema::Resource, status::Status};
use etcd::{KeyRange, KeyValue, Term};

use super::{Storage, dimension::Dimension, frames::stored_message, name_in, range};
use crate::store_format::scan;
use crate::{crd, encryption, strategy};

/// The selectors of one request, for the objects of one resource.
pub struct Selection {
    labels: labels::Selector,
    fields: fields::Selector,
    look: FieldSource,
}

/// The cheapest source of the selected fields.
enum FieldSource {
    Nowhere,
    /// Name and namespace.
    InKey,
    /// String fields of the stored message, one per term.
    InMessage(Vec<TextPath>),
    InObject,
}

impl Selection {
    /// `fields` has the names of [`strategy::selectable_fields`].
    pub fn new(resource: &Resource, labels: labels::Selector, fields: fields::Selector) -> Self {
        let terms = fields.terms();
        let path = |term: &fields::Term| text_path(resource, &term.field);
        let look = if terms.is_empty() {
            FieldSource::Nowhere
        } else if terms.iter().all(|term| matches!(&*term.field, "metadata.name" | "metadata.namespace")) {
            FieldSource::InKey
        } else if terms.len() > 8 {
            // Each term would scan the whole message.
            FieldSource::InObject
        } else {
            terms
                .iter()
                .map(path)
                .collect::<Option<_>>()
                .map_or(FieldSource::InObject, FieldSource::InMessage)
        };
        Self { labels, fields, look }
    }

    pub fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_empty()
    }

    /// The narrowest range with all selected objects of `namespace`, or of all namespaces if that is empty.
    ///
    /// # Errors
    /// 400 for an invalid `namespace`.
    pub fn scope(&self, resource: &Resource, namespace: &str) -> Result<KeyRange, Status> {
        let name = self.fields.requires_exact_match("metadata.name");
        let selected =
            self.fields.requires_exact_match("metadata.namespace").filter(|_| namespace.is_empty());
        let narrowed = selected.and_then(|namespace| range(resource, namespace, name).ok());
        narrowed.map_or_else(|| range(resource, namespace, name), Ok)
    }

    /// See [`Dimension::choose`].
    pub(super) fn lookup(&self) -> Option<(Dimension, Vec<Term>)> {
        Dimension::choose(&self.labels, &self.fields)
    }

    /// Whether an object matches, or [may match](is_opaque). `resource` must be the one that the selection was
    /// built for.
    pub fn has(&self, storage: &Storage, resource: &Resource, kv: &KeyValue) -> bool {
        if self.is_everything() {
            return true;
        }
        storage.evaluations.fetch_add(1, Ordering::Relaxed);
        self.matches(storage, resource, kv) || is_opaque(resource, kv)
    }

    fn matches(&self, storage: &Storage, resource: &Resource, kv: &KeyValue) -> bool {
        if !self.labels.is_everything() && !self.has_labels(&kv.value) {
            return false;
        }
        let verdict = match &self.look {
            FieldSource::Nowhere => Some(true),
            FieldSource::InKey => {
                let (namespace, name) = name_in(resource, &kv.key);
                Some(
                    self.fields
                        .matches(|field| Some(if field == "metadata.name" { name } else { namespace })),
                )
            }
            FieldSource::InMessage(paths) => {
                stored_message(resource, kv).and_then(|message| self.texts(paths, message))
            }
            FieldSource::InObject => None,
        };
        verdict.unwrap_or_else(|| {
            storage
                .fields(resource, kv, |have| self.fields.matches(|field| have.get(field).map(String::as_str)))
        })
    }

    fn has_labels(&self, value: &[u8]) -> bool {
        if self.labels.requirements().len() <= 8 {
            return self.labels.matches(|key| scan::label(value, key));
        }
        // A selector may have thousands of terms, and an object as many labels.
        let labels: std::collections::BTreeMap<&str, &str> = scan::labels(value).collect();
        self.labels.matches(|key| labels.get(key).copied())
    }

    /// `None` for a corrupt message.
    fn texts(&self, paths: &[TextPath], message: &[u8]) -> Option<bool> {
        for (term, path) in self.fields.terms().iter().zip(paths) {
            if (path.read(message)? == term.value.as_bytes()) == term.not {
                return Some(false);
            }
        }
        Some(true)
    }
}

/// Whether the stored bytes do not show what selectors would see. An object that cannot be decrypted is selected,
/// so that the client gets an error instead of an incomplete result. One that needs its conversion webhook is
/// matched again afterwards.
pub(super) fn is_opaque(resource: &Resource, kv: &KeyValue) -> bool {
    let needs_conversion = || crd::of(resource).is_some_and(|custom| !custom.is_stored_as(&kv.value));
    encryption::is_unreadable(&kv.value) || (crd::needs_webhook(resource) && needs_conversion())
}

/// Where a selectable field is in the stored message, if it is a plain string.
pub(super) fn text_path(resource: &Resource, field: &str) -> Option<TextPath> {
    TextPath::new(api::schema(), resource.object, strategy::text_pointer(resource, field)?)
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn the_pods_of_kubelets_and_schedulers_are_found_without_decoding() {
        let pods = api::resource("", "v1", "pods").unwrap();
        let mut pod =
            json!({"metadata": {"name": "a"}, "spec": {"nodeName": "n"}, "status": {"phase": "Running"}});
        let stored = crate::storage::encode(pods, &mut pod).unwrap();
        let matcher = |selector: &str, message: &[u8]| {
            let fields = fields::Selector::parse(selector).unwrap();
            let selection = Selection::new(pods, labels::Selector::new(Vec::new()), fields);
            let FieldSource::InMessage(paths) = &selection.look else { return None };
            selection.texts(paths, message)
        };
        let message = scan::raw(&stored).unwrap();
        for (selector, expect) in [
            ("spec.nodeName=n", Some(true)),
            ("spec.nodeName=", Some(false)),
            ("status.nominatedNodeName=", Some(true)),
            ("status.phase!=Succeeded,status.phase!=Failed", Some(true)),
            ("spec.nodeName=n,status.phase!=Running", Some(false)),
            ("spec.hostNetwork=false", None),
        ] {
            assert_eq!(matcher(selector, message), expect, "{selector}");
        }
        assert_eq!(matcher("spec.nodeName=n", &message[..message.len() - 1]), None);
    }
}
