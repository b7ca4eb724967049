//! Indexes for label selectors in both directions: the objects that a selector matches, and the selectors
//! that match an object. Neither scans a whole namespace.
//!
//! Both use the labels for which a selector requires one exact value. An index only narrows the search; the
//! selector decides.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::labels::Selector;

use crate::{Object, Store};

type Labels = BTreeMap<String, String>;

/// Finds a store's objects by their labels. All users of one store share the index.
pub struct ByLabels<K> {
    store: Store<K>,
    labels: fn(&K) -> Option<&Labels>,
}

impl<K: Object> ByLabels<K> {
    const INDEX: &str = "labels";

    /// All users of the store must pass the same `labels`.
    pub fn new(store: &Store<K>, labels: fn(&K) -> Option<&Labels>) -> ByLabels<K> {
        store.add_index(Self::INDEX, move |object| places(object.namespace(), labels(object)).collect());
        ByLabels { store: store.clone(), labels }
    }

    /// The objects in a namespace that match a selector, ordered by name.
    pub fn matching(&self, namespace: &str, selector: &Selector) -> Vec<Arc<K>> {
        let mut found = match rarest(&self.store, Self::INDEX, namespace, selector) {
            Some(rarest) => self.store.by_index(Self::INDEX, &rarest),
            None => self.store.list_namespace(namespace),
        };
        found.retain(|object| selector.matches_map((self.labels)(object)));
        found
    }
}

/// Finds a store's objects by the labels that they select. All users of one store share the index.
///
/// The index is a trie. An object is under the path of its selector's exact labels, sorted by key, and each
/// shorter path is marked as leading further. A label that many selectors share therefore costs one step.
pub struct BySelector<K> {
    store: Store<K>,
    selector: fn(&K) -> Selector,
}

impl<K: Object> BySelector<K> {
    const INDEX: &str = "selector";

    /// All users of the store must pass the same `selector`.
    pub fn new(store: &Store<K>, selector: fn(&K) -> Selector) -> BySelector<K> {
        store.add_index(Self::INDEX, move |object| {
            let selector = selector(object);
            if selector.is_nothing() {
                return Vec::new();
            }
            let (mut path, mut values) = (object.namespace().to_owned(), Vec::new());
            for (depth, label) in ordered::btree_set(fixed(&selector)).into_iter().enumerate() {
                values.extend((depth > 0).then(|| branch_mark(&path)));
                path = longer_path(&path, label);
            }
            values.push(path);
            values
        });
        BySelector { store: store.clone(), selector }
    }

    /// The objects in a namespace whose selector matches these labels, ordered by name.
    pub fn selecting(&self, namespace: &str, labels: Option<&Labels>) -> Vec<Arc<K>> {
        if self.store.is_empty() {
            return Vec::new();
        }
        let (mut branches, mut paths) = (vec![namespace.to_owned()], vec![namespace.to_owned()]);
        for (key, value) in labels.into_iter().flatten() {
            let first_new = paths.len();
            paths.extend(branches.iter().map(|branch| longer_path(branch, (key, value))));
            let leads_further =
                |path: &&String| self.store.count_by_index(Self::INDEX, &branch_mark(path)) > 0;
            branches.extend(paths[first_new..].iter().filter(leads_further).cloned());
        }
        let mut found = self.store.by_index_any(Self::INDEX, paths.into_iter());
        found.retain(|object| (self.selector)(object).matches_map(labels));
        found
    }
}

fn longer_path(path: &str, (key, value): (&str, &str)) -> String {
    [path, key, value].join(" ")
}

fn branch_mark(path: &str) -> String {
    [path, "+"].concat()
}

/// A Service's selector. A Service without one selects nothing.
pub fn service_selector(service: &api::core::v1::Service) -> Selector {
    let set = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    set.map_or(Selector::nothing(), Selector::from_set)
}

/// The labels that every match has.
fn fixed(selector: &Selector) -> impl Iterator<Item = (&str, &str)> {
    selector.requirements().iter().filter_map(|one| Some((one.key(), one.exact_value()?)))
}

/// In an index built from [`places`], the value with the fewest objects that includes all matches of a
/// selector. `None` if the selector requires no exact value.
pub fn rarest<K: Object>(
    store: &Store<K>,
    index: &str,
    namespace: &str,
    selector: &Selector,
) -> Option<String> {
    let places = fixed(selector).map(|label| place(namespace, label));
    places.min_by_key(|place| store.count_by_index(index, place))
}

/// Index values, one per label. Each has a space before its first `/`, so that object keys can share the
/// index.
pub fn places(namespace: &str, labels: Option<&Labels>) -> impl Iterator<Item = String> {
    labels.into_iter().flatten().map(|(key, value)| place(namespace, (key, value)))
}

/// The value comes first, because it is the most likely part to differ.
fn place(namespace: &str, (key, value): (&str, &str)) -> String {
    [value, key, namespace].join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PartialObject;

    const LABELS: [&str; 7] = ["", "a=1", "a=", "a=2", "b=1", "a=1,b=22", "a=1,b=1,c=3"];
    const SELECTORS: [&str; 14] = [
        "c=3,a=1",
        "a=1,b=1,c=3",
        "a=1,a=1,b=1",
        "",
        "(",
        "a=1",
        "a=",
        "a!=1",
        "a",
        "!a",
        "a in (1,2)",
        "a notin (1),b=1",
        "a=1,b in (22)",
        "a=1,a=2",
    ];

    fn selector(object: &PartialObject) -> Selector {
        Selector::parse(&object.kind).unwrap_or(Selector::nothing())
    }

    fn labels(object: &PartialObject) -> Option<&Labels> {
        object.metadata.labels.as_ref()
    }

    #[test]
    fn both_ways_find_what_a_search_through_all_finds() {
        let store = Store::new();
        let (by_labels, by_selector) = (ByLabels::new(&store, labels), BySelector::new(&store, selector));
        // Each round gives every object other labels and another selector.
        for round in 0..7 {
            for number in 0..40 {
                let pairs =
                    LABELS[(number + round) % LABELS.len()].split(',').filter_map(|l| l.split_once('='));
                let mut object = PartialObject::default();
                object.metadata.namespace = Some(["m", "n"][number % 2].into());
                object.metadata.name = Some(number.to_string());
                object.metadata.labels = Some(pairs.map(|(key, value)| (key.into(), value.into())).collect());
                object.kind = SELECTORS[(number / 2 + 2 * round) % SELECTORS.len()].into();
                store.put(Arc::new(object));
            }
            for one in store.list_namespace("n") {
                let [mut matching, mut selecting] = [(); 2].map(|()| store.list_namespace("n"));
                matching.retain(|other| selector(&one).matches_map(labels(other)));
                assert_eq!(by_labels.matching("n", &selector(&one)), matching);
                selecting.retain(|other| selector(other).matches_map(labels(&one)));
                assert_eq!(by_selector.selecting("n", labels(&one)), selecting);
            }
        }
    }

    #[test]
    fn only_those_with_the_rarest_label_are_looked_at() {
        let store = Store::new();
        ByLabels::new(&store, labels);
        for name in ["x", "y"] {
            let object = tree::json!({"metadata": {"name": name, "labels": {"a": "all", "b": name}}});
            store.put(Arc::new(tree::from_value(object).unwrap()));
        }
        let watched = ByLabels::new(&store, |object| {
            assert_eq!(object.name(), "x");
            labels(object)
        });
        assert_eq!(watched.matching("", &Selector::parse("a=all,b=x").unwrap()).len(), 1);
    }

    #[test]
    fn selectors_that_share_labels_are_not_looked_at() {
        let store = Store::new();
        let by_selector = BySelector::new(&store, selector);
        for number in 0..100 {
            let kind = format!("a=one-long-release-name,b={},c={}", number / 10, number % 10);
            let object = tree::json!({"kind": kind, "metadata": {"name": number.to_string()}});
            store.put(Arc::new(tree::from_value(object).unwrap()));
        }
        let pod = tree::json!({"a": "one-long-release-name", "b": "4", "bb": "other", "c": "2"});
        let before = crate::objects_read();
        let found = by_selector.selecting("", Some(&tree::from_value(pod).unwrap()));
        assert_eq!((found[0].name(), crate::objects_read() - before), ("42", 1));
    }
}
