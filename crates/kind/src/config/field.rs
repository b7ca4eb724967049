//! Reads YAML values, and collects every error and warning under the path of its field.

use std::fmt::Display;
use std::str::FromStr;

use apimachinery::codec::yaml::{self, Scalars};
use settings::config_file::boolean;
use tree::Value;

/// What is wrong with a configuration, and what has no effect.
#[derive(Debug, Default)]
pub struct Report {
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
}

impl Report {
    pub fn error(&mut self, field: &Field, message: impl Display) {
        self.errors.push(field.describe(message));
    }

    pub fn warn(&mut self, field: &Field, message: impl Display) {
        self.warnings.push(field.describe(message));
    }

    /// For a field that is valid for kind, or that kind leaves to kubeadm.
    pub fn unsupported(&mut self, field: &Field) {
        self.error(field, "not supported; remove it");
    }

    /// For a field that kind refuses too.
    pub fn unknown(&mut self, field: &Field) {
        self.error(field, "kind's configuration has no such field; check its spelling and indentation");
    }
}

/// A value with its path. Scalars are strings as they were typed, so a label `1.10` keeps its zero.
#[derive(Clone, Debug, Default)]
pub struct Field {
    path: String,
    value: Value,
}

impl Field {
    pub fn new(path: &str, value: impl Into<Value>) -> Field {
        Field { path: path.to_owned(), value: value.into() }
    }

    fn describe(&self, message: impl Display) -> String {
        if self.path.is_empty() { message.to_string() } else { format!("{}: {message}", self.path) }
    }

    pub fn is_null(&self) -> bool {
        self.value.is_null()
    }

    pub fn is_list(&self) -> bool {
        self.value.is_array()
    }

    pub fn is_map(&self) -> bool {
        self.value.is_object()
    }

    /// The field of this name, which is null if it is absent.
    pub fn child(&self, name: &str) -> Field {
        let path = if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) };
        Field { path, value: self.value[name].clone() }
    }

    /// The entries of a map, null ones included. Null is an empty map.
    pub fn entries(&self, report: &mut Report) -> Vec<(String, Field)> {
        if !self.is_map() && !self.is_null() {
            report.error(self, "expected a map");
        }
        let names = self.value.as_object().into_iter().flat_map(tree::Map::keys);
        names.map(|name| (name.to_string(), self.child(name))).collect()
    }

    /// The entries of a map that have a value.
    pub fn fields(&self, report: &mut Report) -> Vec<(String, Field)> {
        self.entries(report).into_iter().filter(|(_, field)| !field.is_null()).collect()
    }

    /// The scalars and lists below a map, each with its dotted path from there. A map whose path is among `whole`
    /// counts as one value.
    pub fn leaves(&self, whole: &[&str], report: &mut Report) -> Vec<(String, Field)> {
        let (mut leaves, mut pending) = (Vec::new(), self.fields(report));
        pending.reverse();
        while let Some((path, field)) = pending.pop() {
            if field.is_map() && !whole.contains(&path.as_str()) {
                let children = field.fields(report).into_iter().rev();
                pending.extend(children.map(|(name, child)| (format!("{path}.{name}"), child)));
            } else {
                leaves.push((path, field));
            }
        }
        leaves
    }

    /// The items of a list. Null is an empty list.
    pub fn items(&self, report: &mut Report) -> Vec<Field> {
        if !self.is_list() && !self.is_null() {
            report.error(self, "expected a list");
        }
        let items = self.value.as_array().into_iter().flatten().enumerate();
        items.map(|(index, item)| Field::new(&format!("{}[{index}]", self.path), item.clone())).collect()
    }

    /// Empty for null.
    pub fn text(&self, report: &mut Report) -> String {
        if self.is_map() || self.is_list() {
            report.error(self, "expected a string");
        }
        self.value.as_str().unwrap_or_default().to_owned()
    }

    pub fn texts(&self, report: &mut Report) -> Vec<String> {
        self.items(report).iter().map(|item| item.text(report)).collect()
    }

    /// False for null.
    pub fn boolean(&self, report: &mut Report) -> bool {
        let text = self.text(report);
        !text.is_empty() && boolean(&text).inspect_err(|error| report.error(self, error)).unwrap_or_default()
    }

    /// `None` if it is empty, or is not `what`.
    pub fn parse<T: FromStr>(&self, what: &str, report: &mut Report) -> Option<T> {
        let text = Some(self.text(report)).filter(|text| !text.is_empty())?;
        text.parse().inspect_err(|_| report.error(self, format!("expected {what}, not {text:?}"))).ok()
    }

    /// The YAML documents in a string.
    pub fn documents(&self, report: &mut Report) -> Vec<Field> {
        let documents = yaml::documents(&self.text(report), Scalars::AsTyped);
        let documents = documents.inspect_err(|error| report.error(self, error)).unwrap_or_default();
        for duplicates in documents.iter().filter_map(|document| document.duplicates.as_deref()) {
            yaml::as_warnings(duplicates).into_iter().for_each(|duplicate| report.error(self, duplicate));
        }
        documents.into_iter().map(|document| Field::new(&self.path, document.value)).collect()
    }
}
