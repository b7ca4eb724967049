//! The configuration, and who has yet to learn which changes. It is pure: the values are opaque.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ordered::CollectOrdered;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::protocol::{Changes, Listener, Section};

/// Also what is saved.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Configuration {
    pub sections: BTreeMap<Section, BTreeMap<String, Arc<RawValue>>>,
    pub listeners: BTreeSet<Listener>,
}

#[derive(Default)]
pub struct State {
    pub configuration: Configuration,
    /// The sections that have been published whole since the start. The others may be outdated.
    pub live: BTreeSet<Section>,
    /// Whether a section was replaced or a listener has changed, since the saver last cleared this.
    pub needs_rewrite: bool,
    /// By reader, its section and the keys that have changed. So a slow reader costs no more than the keys.
    unread: BTreeMap<u64, (Section, BTreeSet<String>)>,
    next_reader: u64,
}

impl State {
    pub fn new(configuration: Configuration) -> State {
        State { configuration, ..State::default() }
    }

    /// A complete batch replaces the section. Returns whether anything has changed.
    pub fn publish(&mut self, section: Section, is_complete: bool, changes: Changes) -> bool {
        let entries = self.configuration.sections.entry(section).or_default();
        // Of several changes of a key, the last counts.
        let mut changes = ordered::btree_map(changes);
        if is_complete {
            self.live.insert(section);
            entries.keys().for_each(|key| _ = changes.entry(key.clone()).or_default());
        }
        changes.retain(|key, new| entries.get(key).map(|old| old.get()) != new.as_deref().map(RawValue::get));
        for (_, unread) in self.unread.values_mut().filter(|(own, _)| *own == section) {
            unread.extend(changes.keys().cloned());
        }
        let has_changed = !changes.is_empty();
        self.needs_rewrite |= has_changed && is_complete;
        for (key, value) in changes {
            match value {
                Some(value) => entries.insert(key, value),
                None => entries.remove(&key),
            };
        }
        has_changed
    }

    pub fn get(&self, section: Section, key: &str) -> Option<Arc<RawValue>> {
        self.configuration.sections.get(&section)?.get(key).cloned()
    }

    /// Its first read has all entries.
    pub fn add_reader(&mut self, section: Section) -> u64 {
        let keys = self.configuration.sections.get(&section).into_iter().flat_map(BTreeMap::keys);
        self.next_reader += 1;
        self.unread.insert(self.next_reader, (section, keys.cloned().collect_set()));
        self.next_reader
    }

    pub fn remove_reader(&mut self, reader: u64) {
        self.unread.remove(&reader);
    }

    pub fn read(&mut self, reader: u64) -> Changes {
        let Some((section, keys)) = self.unread.get_mut(&reader) else { return Vec::new() };
        let (section, keys) = (*section, std::mem::take(keys));
        keys.into_iter().map(|key| (self.get(section, &key), key)).map(|(value, key)| (key, value)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::entry;

    fn read(state: &mut State, reader: u64) -> String {
        serde_json::to_string(&state.read(reader)).unwrap()
    }

    #[test]
    fn a_reader_gets_everything_and_then_the_last_state_of_what_has_changed() {
        let mut state = State::default();
        state.publish(
            Section::Dns,
            false,
            vec![entry("a", Some(1)), entry("b", Some(2)), entry("c", Some(3))],
        );
        let (reader, other) = (state.add_reader(Section::Dns), state.add_reader(Section::Ingress));
        assert_eq!(read(&mut state, reader), r#"[["a",1],["b",2],["c",3]]"#);
        assert!(!state.publish(Section::Dns, false, vec![entry("a", Some(1)), entry("x", None::<u8>)]));
        assert!(state.live.is_empty());

        state.publish(Section::Dns, false, vec![entry("b", Some(4))]);
        assert!(state.publish(Section::Dns, true, vec![entry("a", Some(1)), entry("b", Some(5))]));
        assert_eq!(read(&mut state, reader), r#"[["b",5],["c",null]]"#);
        assert_eq!([read(&mut state, reader), read(&mut state, other)], ["[]", "[]"]);
        assert_eq!(state.live, [Section::Dns].into());
    }
}
