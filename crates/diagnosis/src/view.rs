//! The rules' access to a snapshot. It notes the reads that the snapshot lacks, and those that failed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use apimachinery::labels::Selector;
use jiff::Timestamp;
use ordered::StableSort;
use tree::Value;

use crate::Scope;
use crate::fields::Fields;
use crate::listing::{Index, Listing};
use crate::report::ObjectRef;
use crate::resource::{EVENTS, Resource};
use crate::snapshot::{Read, Response, Snapshot};
use crate::trend::Trends;

/// How many kubelets are asked for the usage of their volumes.
const MAX_USAGE_READS: usize = 50;

static BY_INVOLVED_OBJECT: Index =
    Index { name: "involved object", keys: |event| vec![event.text("involvedObject.uid").to_owned()] };

#[derive(Clone, Copy)]
pub enum Lookup<'a> {
    Found(&'a Value),
    Missing,
    /// Not read yet, or not readable.
    Unknown,
}

impl<'a> Lookup<'a> {
    pub fn found(self) -> Option<&'a Value> {
        if let Lookup::Found(object) = self { Some(object) } else { None }
    }

    pub fn is_missing(self) -> bool {
        matches!(self, Lookup::Missing)
    }
}

pub struct View<'a> {
    snapshot: &'a Snapshot,
    pub now: Timestamp,
    /// Whether everything in the scope is examined, so that no rule needs to follow a Service to its pods.
    pub is_overview: bool,
    is_whole_cluster: bool,
    pub missing: RefCell<BTreeSet<Read>>,
    pub unknown: RefCell<BTreeSet<String>>,
    /// Whether an overview could list anything in a namespace that exists.
    pub has_contents: Cell<bool>,
    /// The UIDs of the objects that a rule has accounted for.
    covered: RefCell<BTreeSet<String>>,
    /// The nodes whose kubelets are asked.
    measured_nodes: RefCell<BTreeSet<String>>,
    /// See [`View::names`].
    names: RefCell<BTreeMap<String, Rc<[&'a str]>>>,
    /// For an overview: the Ingresses and routes that have no ready backend, by the Service or workload that is why.
    pub failing_routes: RefCell<BTreeMap<ObjectRef, BTreeSet<String>>>,
}

impl<'a> View<'a> {
    pub fn new(snapshot: &'a Snapshot, scope: &Scope, now: Timestamp) -> View<'a> {
        View {
            snapshot,
            now,
            is_overview: matches!(scope, Scope::Namespaces(_)),
            is_whole_cluster: matches!(scope, Scope::Namespaces(names) if names.is_empty()),
            missing: RefCell::default(),
            unknown: RefCell::default(),
            has_contents: Cell::default(),
            covered: RefCell::default(),
            measured_nodes: RefCell::default(),
            names: RefCell::default(),
            failing_routes: RefCell::default(),
        }
    }

    /// A fresh view for the overview of one namespace.
    pub fn for_overview(&self) -> View<'a> {
        View { is_whole_cluster: false, ..View::new(self.snapshot, &Scope::Namespaces(Vec::new()), self.now) }
    }

    pub fn is_complete(&self) -> bool {
        self.missing.borrow().is_empty()
    }

    pub fn note_unknown(&self, text: impl Into<String>) {
        self.unknown.borrow_mut().insert(text.into());
    }

    /// Makes reads that only add a hint, so that their failure is not reported.
    pub fn optional<T>(&self, read: impl FnOnce() -> T) -> T {
        let before = self.unknown.take();
        let result = read();
        self.unknown.replace(before);
        result
    }

    pub fn cover(&self, object: &Value) {
        self.covered.borrow_mut().insert(object.uid().to_owned());
    }

    pub fn is_covered(&self, object: &Value) -> bool {
        self.covered.borrow().contains(object.uid())
    }

    /// The seconds since a time in the object; `i64::MAX` if it has none.
    pub fn age(&self, object: &Value, path: &str) -> i64 {
        object.time(path).map_or(i64::MAX, |time| self.now.as_second() - time.as_second())
    }

    pub fn read(&self, read: Read) -> Option<&'a Response> {
        let response = self.snapshot.get(&read);
        match response {
            Some(Response::Failed(reason)) => self.note_unknown(read.failure(reason)),
            Some(_) => {}
            None => drop(self.missing.borrow_mut().insert(read)),
        }
        response
    }

    /// A list that has been read already, and has all objects of the namespace.
    fn covering(&self, resource: &Resource, namespace: &str) -> Option<&'a Listing> {
        ["", namespace].into_iter().find_map(|namespace| {
            match self.snapshot.get(&Read::list(resource, namespace)) {
                Some(Response::List(listing)) => Some(listing),
                _ => None,
            }
        })
    }

    fn read_list(&self, read: Read) -> Option<&'a Listing> {
        if let Response::List(listing) = self.read(read)? { Some(listing) } else { None }
    }

    /// For the whole cluster, one list is cheaper than one for each namespace.
    fn widened<'n>(&self, namespace: &'n str) -> &'n str {
        if self.is_whole_cluster { "" } else { namespace }
    }

    /// It may have the objects of other namespaces too.
    pub fn listing(&self, resource: &Resource, namespace: &str) -> Option<&'a Listing> {
        self.covering(resource, namespace)
            .or_else(|| self.read_list(Read::list(resource, self.widened(namespace))))
    }

    pub fn list(&self, resource: &Resource, namespace: &str) -> Option<&'a [Value]> {
        Some(self.listing(resource, namespace)?.in_namespace(namespace))
    }

    /// Names that many problems need, sorted and without repeats. They are found once for each `subject`.
    pub fn names(&self, subject: String, find: impl FnOnce() -> Vec<&'a str>) -> Rc<[&'a str]> {
        let sorted = || ordered::btree_set(find()).into_iter().collect();
        self.names.borrow_mut().entry(subject).or_insert_with(sorted).clone()
    }

    /// The objects with their metadata only.
    pub fn metadata(&self, resource: &Resource, namespace: &str) -> Option<&'a [Value]> {
        let read =
            Read::Metadata { resource: resource.clone(), namespace: self.widened(namespace).to_owned() };
        Some(self.read_list(read)?.in_namespace(namespace))
    }

    pub fn selected(
        &self,
        resource: &Resource,
        namespace: &str,
        selector: &Selector,
    ) -> Option<Vec<&'a Value>> {
        if selector.is_nothing() {
            return Some(Vec::new());
        }
        let listing = if self.is_overview || self.covering(resource, namespace).is_some() {
            self.listing(resource, namespace)
        } else {
            let (resource, namespace) = (resource.clone(), namespace.to_owned());
            self.read_list(Read::List { resource, namespace, selector: selector.to_string() })
        };
        Some(listing?.selected(namespace, selector))
    }

    pub fn get(&self, resource: &Resource, namespace: &str, name: &str) -> Lookup<'a> {
        if let Some(listing) = self.covering(resource, namespace) {
            return listing.get(namespace, name).map_or(Lookup::Missing, Lookup::Found);
        }
        let read =
            Read::Get { resource: resource.clone(), namespace: namespace.to_owned(), name: name.to_owned() };
        match self.read(read) {
            Some(Response::Object(object)) => Lookup::Found(object),
            Some(Response::NotFound) => Lookup::Missing,
            _ => Lookup::Unknown,
        }
    }

    /// A claim's entry in the summary of a node's kubelet. Few users may read that, so a failure is not reported.
    pub fn volume_usage(&self, node: &str, namespace: &str, claim: &str) -> Option<&'a Value> {
        let mut nodes = self.measured_nodes.borrow_mut();
        if nodes.len() == MAX_USAGE_READS && !nodes.contains(node) {
            self.note_unknown(format!(
                "volumes were measured on only {MAX_USAGE_READS} nodes; ask about one object"
            ));
            return None;
        }
        nodes.insert(node.to_owned());
        match self.optional(|| self.read(Read::VolumeUsage(node.to_owned())))? {
            Response::VolumeUsage(all) => all.get(&(namespace.to_owned(), claim.to_owned())),
            _ => None,
        }
    }

    /// One request for all objects of the namespace, or of the cluster. `None` if that records no usage.
    pub fn trends(&self, namespace: &str) -> Option<&'a Trends> {
        let Response::Trends(trends) = self.read(Read::Trends(self.widened(namespace).to_owned()))? else {
            return None;
        };
        if trends.is_cut {
            self.note_unknown("more containers and volumes are near their limits than were examined; ask about one namespace");
        }
        Some(trends)
    }

    /// The Warning events of a namespaced object, or those of a node's kubelet, newest first.
    pub fn events(&self, object: &Value) -> Vec<&'a Value> {
        // A kubelet gives its node's name as the UID.
        let (namespace, uid) = if object.kind() == "Node" {
            ("default", object.name())
        } else {
            (object.namespace(), object.uid())
        };
        let listing = self.listing(&EVENTS, namespace);
        let mut events =
            listing.map(|listing| listing.with_key(&BY_INVOLVED_OBJECT, uid)).unwrap_or_default();
        events.reverse();
        events.stable_sort_by_cached_key(|event| self.event_age(event));
        events
    }

    /// The seconds since an event last occurred.
    pub fn event_age(&self, event: &Value) -> i64 {
        let times = ["lastTimestamp", "series.lastObservedTime", "eventTime", "metadata.creationTimestamp"];
        times.into_iter().map(|path| self.age(event, path)).min().unwrap_or(i64::MAX)
    }

    /// The message of the newest Warning event that has one of these reasons.
    pub fn last_event(&self, object: &Value, reasons: &[&str]) -> Option<&'a str> {
        let event = self.events(object).into_iter().find(|event| reasons.contains(&event.text("reason")))?;
        Some(event.text("message").trim_start_matches("(combined from similar events): "))
    }
}
