//! The v2 keyspace and its operations, as pure functions over the store's settings.
//!
//! Each node is one setting, named by its path. A [`Keyspace`] works on a copy-on-write clone of the settings
//! and records its changes. The store then applies them atomically, unless a concurrent change came first.
//!
//! | setting | content |
//! | --- | --- |
//! | `v2/index` | the index of the last change: eight bytes, big-endian |
//! | `v2/node/PATH` | a [`Node`] |
//! | `v2/expiry/TIME/PATH` | empty; these names order the nodes by expiry |
//! | `v2/event/INDEX` | one of the last [`HISTORY`] changes, as JSON, for watchers |

use bytes::Bytes;
use prost::Message;

use super::error::{Code, Error};
use super::event::{Action, Event, NodeExtern};
use crate::mvcc::tree::Tree;
use crate::settings::SettingsChange;

const INDEX: &[u8] = b"v2/index";
const NODE: &str = "v2/node";
const EXPIRY: &str = "v2/expiry/";
const EVENT: &str = "v2/event/";

/// The number of events kept, as in upstream.
const HISTORY: u64 = 1000;
/// The start of the year 2000. An earlier expiry time counts as none.
const FIRST_EXPIRY: i64 = 946_684_800_000_000_000;

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Node {
    #[prost(bool, tag = "1")]
    dir: bool,
    #[prost(string, tag = "2")]
    value: String,
    #[prost(uint64, tag = "3")]
    created: u64,
    #[prost(uint64, tag = "4")]
    modified: u64,
    /// Nanoseconds since 1970; 0 is never.
    #[prost(int64, tag = "5")]
    expiration: i64,
}

/// The keyspace at one moment.
pub(super) struct Keyspace {
    settings: Tree<Bytes>,
    pub index: u64,
    /// Nanoseconds since 1970.
    now: i64,
    before: Option<Bytes>,
    changes: Vec<(Bytes, Option<Bytes>)>,
}

/// The parameters of a write, other than the path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Write {
    pub dir: bool,
    pub value: String,
    /// Nanoseconds since 1970; 0 is never.
    pub expiration: i64,
    /// Keep the value, and do not notify watchers.
    pub refresh: bool,
}

/// The preconditions of a change. An empty value or index 0 matches anything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Precondition {
    pub value: String,
    pub index: u64,
}

type EventResult = Result<Event, Error>;

fn name(path: &str) -> Bytes {
    [NODE, path].concat().into()
}

fn parent(path: &str) -> &str {
    match path.rfind('/') {
        None | Some(0) => "/",
        Some(at) => path.get(..at).unwrap_or("/"),
    }
}

impl Keyspace {
    pub(super) fn new(settings: Tree<Bytes>, now: i64) -> Self {
        let before = settings.get(INDEX).cloned();
        let index = before.as_ref().and_then(|index| index.first_chunk().copied());
        Keyspace { settings, index: index.map_or(0, u64::from_be_bytes), now, before, changes: Vec::new() }
    }

    /// The settings change for all operations so far.
    pub(super) fn into_change(self) -> SettingsChange {
        SettingsChange { expect: vec![(Bytes::from_static(INDEX), self.before)], changes: self.changes }
    }

    fn change(&mut self, name: Bytes, value: Option<Bytes>) {
        match &value {
            Some(value) => self.settings.insert(name.clone(), value.clone()),
            None => self.settings.remove(&name),
        };
        self.changes.push((name, value));
    }

    fn node(&self, path: &str) -> Option<Node> {
        if path == "/" {
            return Some(Node { dir: true, ..Node::default() });
        }
        // A setting that does not decode was not written by this module, and counts as absent.
        Node::decode(self.settings.get(&name(path))?.clone()).ok()
    }

    fn put(&mut self, path: &str, node: &Node) {
        self.forget_expiry(path);
        if node.expiration != 0 {
            self.change(expiry(node.expiration, path), Some(Bytes::new()));
        }
        self.change(name(path), Some(node.encode_to_vec().into()));
    }

    fn forget_expiry(&mut self, path: &str) {
        if let Some(old) = self.node(path).filter(|old| old.expiration != 0) {
            self.change(expiry(old.expiration, path), None);
        }
    }

    /// Removes a node and everything in it.
    fn remove(&mut self, path: &str) {
        let all: Vec<_> = self.within(path).collect();
        for path in all.iter().map(String::as_str).chain([path]) {
            self.forget_expiry(path);
            self.change(name(path), None);
        }
    }

    /// The paths of everything in a directory, at any depth.
    fn within(&self, directory: &str) -> impl Iterator<Item = String> {
        let prefix = [NODE, directory.trim_end_matches('/'), "/"].concat();
        let from = self.settings.range(prefix.as_bytes(), None).map(|(name, _)| name);
        let inside = from.take_while(move |name| name.starts_with(prefix.as_bytes()));
        inside.filter_map(|name| Some(std::str::from_utf8(name).ok()?.strip_prefix(NODE)?.to_owned()))
    }

    /// Looks a node up from the root down, so that an error names the component that failed.
    fn find(&self, path: &str) -> Result<Node, Error> {
        let mut node = Node { dir: true, ..Node::default() };
        let mut at = String::new();
        for part in path.split('/').filter(|part| !part.is_empty()) {
            if !node.dir {
                return Err(self.error(Code::NotDir, &at));
            }
            at = [at.as_str(), part].join("/");
            node = self.node(&at).ok_or_else(|| self.error(Code::KeyNotFound, &at))?;
        }
        Ok(node)
    }

    fn error(&self, code: Code, cause: &str) -> Error {
        Error::new(code, cause, self.index)
    }

    fn writable(&self, path: &str) -> Result<(), Error> {
        if path == "/" { Err(self.error(Code::RootReadOnly, "/")) } else { Ok(()) }
    }

    /// A node's wire form, without its children.
    fn show(&self, path: &str, node: &Node) -> NodeExtern {
        let left = node.expiration - self.now;
        NodeExtern {
            key: if path == "/" { String::new() } else { path.to_owned() },
            value: (!node.dir).then(|| node.value.clone()),
            dir: node.dir,
            expiration: (node.expiration != 0).then(|| super::time::format(node.expiration)),
            ttl: if node.expiration == 0 {
                0
            } else {
                left / 1_000_000_000 + i64::from(left % 1_000_000_000 > 0)
            },
            nodes: Vec::new(),
            modified_index: node.modified,
            created_index: node.created,
        }
    }

    /// The nodes in a directory, without hidden ones.
    fn children(&self, directory: &str, recursive: bool) -> Vec<NodeExtern> {
        let mut shown = Vec::new();
        let mut from = [NODE, directory.trim_end_matches('/'), "/"].concat();
        let prefix = from.clone();
        // Visit the direct children, skipping the contents of subdirectories.
        while let Some((name, value)) = self.settings.range(from.as_bytes(), None).next() {
            let Some(path) = std::str::from_utf8(name).ok().filter(|name| name.starts_with(&prefix)) else {
                break;
            };
            let rest = path.get(prefix.len()..).unwrap_or_default();
            if let Some((child, _)) = rest.split_once('/') {
                // '0' follows '/'.
                from = format!("{prefix}{child}0");
                continue;
            }
            from = format!("{path}\0");
            let path = path.get(NODE.len()..).unwrap_or_default();
            if let Some(node) = Node::decode(value.clone()).ok().filter(|_| !rest.starts_with('_')) {
                let mut child = self.show(path, &node);
                if recursive && node.dir {
                    child.nodes = self.children(path, true);
                }
                shown.push(child);
            }
        }
        shown
    }

    pub(super) fn get(&self, path: &str, recursive: bool) -> EventResult {
        let node = self.find(path)?;
        let mut shown = self.show(path, &node);
        if node.dir {
            shown.nodes = self.children(path, recursive);
        }
        Ok(Event { action: Action::Get, node: Some(shown), prev_node: None, refresh: false })
    }

    /// Completes a change by recording its event under the next index.
    fn done(&mut self, event: Event) -> EventResult {
        self.index += 1;
        self.change(Bytes::from_static(INDEX), Some(Bytes::copy_from_slice(&self.index.to_be_bytes())));
        let json = serde_json::to_vec(&event);
        let json = json.map_err(|error| Error::new(Code::RaftInternal, error.to_string(), self.index))?;
        self.change(event_name(self.index), Some(json.into()));
        if let Some(old) = self.index.checked_sub(HISTORY).filter(|old| *old > 0) {
            self.change(event_name(old), None);
        }
        Ok(event)
    }

    /// Creates a node and its parent directories.
    fn make(
        &mut self,
        path: &str,
        write: &Write,
        action: Action,
        prev_node: Option<NodeExtern>,
    ) -> EventResult {
        let next = self.index + 1;
        let mut missing = Vec::new();
        let mut above = parent(path);
        while above != "/" {
            match self.node(above) {
                Some(node) if node.dir => break,
                Some(_) => return Err(self.error(Code::NotDir, above)),
                None => missing.push(above),
            }
            above = parent(above);
        }
        for directory in missing {
            self.put(directory, &Node { dir: true, created: next, modified: next, ..Node::default() });
        }
        let node = Node {
            dir: write.dir,
            value: if write.dir { String::new() } else { write.value.clone() },
            created: next,
            modified: next,
            expiration: if write.expiration < FIRST_EXPIRY { 0 } else { write.expiration },
        };
        self.put(path, &node);
        let shown = self.show(path, &node);
        self.done(Event { action, node: Some(shown), prev_node, refresh: write.refresh })
    }

    pub(super) fn create(&mut self, path: &str, write: &Write) -> EventResult {
        self.writable(path)?;
        match self.find(path) {
            Ok(_) => Err(self.error(Code::NodeExist, path)),
            Err(error) if error.error_code == Code::KeyNotFound as u16 => {
                self.make(path, write, Action::Create, None)
            }
            Err(error) => Err(error),
        }
    }

    /// Creates a node that is named by the next index, so that a directory's names sort in creation order.
    pub(super) fn create_in_order(&mut self, directory: &str, write: &Write) -> EventResult {
        let path = format!("{}/{:020}", directory.trim_end_matches('/'), self.index + 1);
        self.create(&path, write)
    }

    pub(super) fn set(&mut self, path: &str, write: &Write) -> EventResult {
        let old = match self.find(path) {
            Ok(old) => Some(old),
            Err(error) if error.error_code == Code::KeyNotFound as u16 && !write.refresh => None,
            Err(error) => return Err(error),
        };
        self.writable(path)?;
        if old.as_ref().is_some_and(|old| old.dir) {
            return Err(self.error(Code::NotFile, path));
        }
        let shown = old.as_ref().map(|old| self.show(path, old));
        let mut write = write.clone();
        if let Some(old) = old.filter(|_| write.refresh) {
            write.value = old.value;
        }
        self.make(path, &write, Action::Set, shown)
    }

    /// Updates an existing node. For a directory, only the TTL can change.
    pub(super) fn update(&mut self, path: &str, write: &Write) -> EventResult {
        self.writable(path)?;
        let old = self.find(path)?;
        if old.dir && !write.value.is_empty() {
            return Err(self.error(Code::NotFile, path));
        }
        self.replace(path, old, write, Action::Update)
    }

    pub(super) fn compare_and_swap(
        &mut self,
        path: &str,
        expected: &Precondition,
        write: &Write,
    ) -> EventResult {
        self.writable(path)?;
        let old = self.compare(path, expected)?;
        self.replace(path, old, write, Action::CompareAndSwap)
    }

    fn replace(&mut self, path: &str, old: Node, write: &Write, action: Action) -> EventResult {
        let prev = self.show(path, &old);
        let next = self.index + 1;
        let node = Node {
            value: if write.refresh || old.dir { old.value } else { write.value.clone() },
            modified: if old.dir { old.modified } else { next },
            expiration: write.expiration,
            ..old
        };
        self.put(path, &node);
        let shown = NodeExtern { modified_index: next, ..self.show(path, &node) };
        self.done(Event { action, node: Some(shown), prev_node: Some(prev), refresh: write.refresh })
    }

    fn compare(&self, path: &str, expected: &Precondition) -> Result<Node, Error> {
        let node = self.find(path)?;
        if node.dir {
            return Err(self.error(Code::NotFile, path));
        }
        let value = expected.value.is_empty() || expected.value == node.value;
        let index = expected.index == 0 || expected.index == node.modified;
        let values = format!("[{} != {}]", expected.value, node.value);
        let indexes = format!("[{} != {}]", expected.index, node.modified);
        match (value, index) {
            (true, true) => Ok(node),
            (false, true) => Err(self.error(Code::TestFailed, &values)),
            (true, false) => Err(self.error(Code::TestFailed, &indexes)),
            (false, false) => Err(self.error(Code::TestFailed, &format!("{values} {indexes}"))),
        }
    }

    /// `dir` allows deleting an empty directory, and `recursive` a directory with its contents.
    pub(super) fn delete(&mut self, path: &str, dir: bool, recursive: bool) -> EventResult {
        self.writable(path)?;
        let node = self.find(path)?;
        if node.dir && !dir && !recursive {
            return Err(self.error(Code::NotFile, path));
        }
        if node.dir && !recursive && self.within(path).next().is_some() {
            return Err(self.error(Code::DirNotEmpty, path));
        }
        self.take_away(path, &node, Action::Delete)
    }

    pub(super) fn compare_and_delete(&mut self, path: &str, expected: &Precondition) -> EventResult {
        let node = self.compare(path, expected)?;
        self.take_away(path, &node, Action::CompareAndDelete)
    }

    fn take_away(&mut self, path: &str, node: &Node, action: Action) -> EventResult {
        let prev_node = Some(self.show(path, node));
        self.remove(path);
        let shown = NodeExtern {
            key: path.to_owned(),
            dir: node.dir,
            modified_index: self.index + 1,
            created_index: node.created,
            ..NodeExtern::default()
        };
        self.done(Event { action, node: Some(shown), prev_node, refresh: false })
    }

    /// When the next node expires.
    pub(super) fn next_expiry(&self) -> Option<i64> {
        let (name, _) = self.settings.range(EXPIRY.as_bytes(), None).next()?;
        let rest = std::str::from_utf8(name).ok()?.strip_prefix(EXPIRY)?;
        rest.split_once('/')?.0.parse().ok()
    }

    /// Deletes the expired nodes, and returns their number.
    pub(super) fn expire(&mut self) -> Result<u64, Error> {
        let mut count = 0;
        while let Some(at) = self.next_expiry().filter(|at| *at <= self.now) {
            let (name, _) = self.settings.range(EXPIRY.as_bytes(), None).next().unzip();
            let name = name.cloned().unwrap_or_default();
            let path = std::str::from_utf8(&name).ok().and_then(|name| name.get(EXPIRY.len() + 20..));
            match path.and_then(|path| Some((path, self.node(path)?))) {
                Some((path, node)) if node.expiration == at => {
                    self.take_away(path, &node, Action::Expire)?;
                    count += 1;
                }
                _ => self.change(name.clone(), None),
            }
        }
        Ok(count)
    }

    /// The first event at or after index `from` that matches a watch of `path`. `began` is the index when the
    /// watch started.
    pub(super) fn event(
        &self,
        path: &str,
        recursive: bool,
        from: u64,
        began: u64,
    ) -> Result<Option<Event>, Error> {
        let first = self.index.saturating_sub(HISTORY) + 1;
        if self.index > 0 && from < first {
            let cause = format!("the requested history has been cleared [{first}/{from}]");
            return Err(self.error(Code::EventIndexCleared, &cause));
        }
        let events = self.settings.range(&event_name(from), None);
        let events = events.take_while(|(name, _)| name.starts_with(EVENT.as_bytes()));
        let mut events = events.filter_map(|(_, json)| serde_json::from_slice::<Event>(json).ok());
        Ok(events.find(|event| event.concerns(path, recursive, event.index() <= began)))
    }
}

fn expiry(at: i64, path: &str) -> Bytes {
    format!("{EXPIRY}{at:020}{path}").into()
}

fn event_name(index: u64) -> Bytes {
    format!("{EVENT}{index:020}").into()
}
