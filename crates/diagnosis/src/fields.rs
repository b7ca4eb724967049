//! Lenient access to the fields of an object. What is absent, or has another type, reads as empty.

use apimachinery::labels::Selector;
use jiff::Timestamp;
use tree::Value;

/// Paths are field names joined by dots.
pub trait Fields {
    fn at(&self, path: &str) -> &Value;

    fn text(&self, path: &str) -> &str {
        self.at(path).as_str().unwrap_or_default()
    }

    fn int(&self, path: &str) -> i64 {
        self.at(path).as_i64().unwrap_or_default()
    }

    fn flag(&self, path: &str) -> bool {
        self.at(path).as_bool().unwrap_or_default()
    }

    fn items(&self, path: &str) -> &[Value] {
        self.at(path).as_array().map_or(&[], |list| list.as_slice())
    }

    fn time(&self, path: &str) -> Option<Timestamp> {
        self.text(path).parse().ok()
    }

    /// A string or a number, such as a port, as text.
    fn scalar(&self, path: &str) -> String {
        self.at(path).as_i64().map_or_else(|| self.text(path).to_owned(), |number| number.to_string())
    }

    /// The entries of a map of strings.
    fn pairs(&self, path: &str) -> Vec<(&str, &str)> {
        let entries = self.at(path).as_object().into_iter().flatten();
        entries.map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default())).collect()
    }

    /// A LabelSelector. It matches nothing if it is absent or invalid.
    fn selector(&self, path: &str) -> Selector {
        Selector::of_value(self.at(path)).unwrap_or_else(|_| Selector::nothing())
    }

    fn kind(&self) -> &str {
        self.text("kind")
    }

    fn name(&self) -> &str {
        self.text("metadata.name")
    }

    fn namespace(&self) -> &str {
        self.text("metadata.namespace")
    }

    fn uid(&self) -> &str {
        self.text("metadata.uid")
    }

    fn label(&self, key: &str) -> &str {
        self.at("metadata.labels")[key].as_str().unwrap_or_default()
    }

    fn is_deleted(&self) -> bool {
        !self.text("metadata.deletionTimestamp").is_empty()
    }

    /// The owner reference of the controller.
    fn controller(&self) -> Option<&Value> {
        self.items("metadata.ownerReferences").iter().find(|owner| owner.flag("controller"))
    }

    /// The condition of this type, if it has this status.
    fn condition(&self, name: &str, status: &str) -> Option<&Value> {
        let mut conditions = self.items("status.conditions").iter();
        conditions.find(|condition| condition.text("type") == name && condition.text("status") == status)
    }

    fn is_ready(&self) -> bool {
        self.condition("Ready", "True").is_some()
    }

    /// Whether a pod has run to its end.
    fn has_ended(&self) -> bool {
        matches!(self.text("status.phase"), "Succeeded" | "Failed")
    }
}

impl Fields for Value {
    fn at(&self, path: &str) -> &Value {
        #[cfg(test)]
        crate::tests::FIELD_READS.set(crate::tests::FIELD_READS.get() + 1);
        path.split('.').fold(self, |value, name| &value[name])
    }
}
