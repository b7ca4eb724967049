//! The items of one list, with indexes, so that no rule scans a list for each object that it examines.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use apimachinery::labels::Selector;
use ordered::StableSort;
use tree::Value;

use crate::fields::Fields;

/// Finds items by keys. It is built at its first use.
pub struct Index {
    pub name: &'static str,
    pub keys: fn(&Value) -> Vec<String>,
}

static BY_LABEL: Index = Index { name: "labels", keys: |item| label_keys(item, "metadata.labels") };
static BY_TEMPLATE_LABEL: Index =
    Index { name: "template labels", keys: |item| label_keys(item, "spec.template.metadata.labels") };

fn label_keys(item: &Value, path: &str) -> Vec<String> {
    item.pairs(path).into_iter().map(|(key, value)| format!("{}/{key}={value}", item.namespace())).collect()
}

/// By key.
type Positions = HashMap<String, Arc<[usize]>>;

/// Sorted by namespace and name.
pub struct Listing {
    items: Vec<Value>,
    indexes: RefCell<BTreeMap<&'static str, Positions>>,
}

impl Listing {
    pub fn new(mut items: Vec<Value>) -> Listing {
        items.stable_sort_by_cached_key(|item| (item.namespace().to_owned(), item.name().to_owned()));
        Listing { items, indexes: RefCell::default() }
    }

    pub fn in_namespace(&self, namespace: &str) -> &[Value] {
        if namespace.is_empty() {
            return &self.items;
        }
        let start = self.items.partition_point(|item| item.namespace() < namespace);
        &self.items[start..self.items.partition_point(|item| item.namespace() <= namespace)]
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<&Value> {
        let found =
            self.items.binary_search_by(|item| (item.namespace(), item.name()).cmp(&(namespace, name)));
        found.ok().map(|position| &self.items[position])
    }

    pub fn selected(&self, namespace: &str, selector: &Selector) -> Vec<&Value> {
        let mut items = self.candidates(&BY_LABEL, namespace, selector);
        items.retain(|item| selector.matches_object(item));
        items
    }

    /// The first workload whose pods the selector would match.
    pub fn with_template(&self, namespace: &str, selector: &Selector) -> Option<&Value> {
        let mut items = self.candidates(&BY_TEMPLATE_LABEL, namespace, selector).into_iter();
        items.find(|workload| selector.matches_object(workload.at("spec.template")))
    }

    pub fn with_key(&self, index: &Index, key: &str) -> Vec<&Value> {
        self.at(&self.positions(index, key))
    }

    /// The items that have the rarest of the labels that the selector requires.
    fn candidates(&self, index: &Index, namespace: &str, selector: &Selector) -> Vec<&Value> {
        let labels = selector.requirements().iter().filter_map(|it| Some((it.key(), it.exact_value()?)));
        let positions =
            labels.map(|(key, value)| self.positions(index, &format!("{namespace}/{key}={value}")));
        match positions.min_by_key(|positions| positions.len()) {
            Some(positions) => self.at(&positions),
            None => self.in_namespace(namespace).iter().collect(),
        }
    }

    fn at(&self, positions: &[usize]) -> Vec<&Value> {
        positions.iter().map(|position| &self.items[*position]).collect()
    }

    fn positions(&self, index: &Index, key: &str) -> Arc<[usize]> {
        let build = || {
            let mut all = HashMap::<String, Vec<usize>>::new();
            for (position, item) in self.items.iter().enumerate() {
                (index.keys)(item).into_iter().for_each(|key| all.entry(key).or_default().push(position));
            }
            all.into_iter().map(|(key, positions)| (key, positions.into())).collect()
        };
        self.indexes
            .borrow_mut()
            .entry(index.name)
            .or_insert_with(build)
            .get(key)
            .cloned()
            .unwrap_or_default()
    }
}
