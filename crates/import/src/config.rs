//! The configuration file that an import writes.

use components::component_args::split;
use ordered::StableSort;
use settings::config_file;

/// One value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    pub key: String,
    pub value: String,
    /// It is written as a comment.
    pub is_left_out: bool,
}

impl Item {
    /// What `--without` calls it: its key, or for a component's argument `KEY=FLAG`.
    pub fn name(&self) -> String {
        match self.key.ends_with("-arg") {
            true => format!("{}={}", self.key, split(&self.value).0),
            false => self.key.clone(),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Config {
    pub items: Vec<Item>,
}

impl Config {
    pub fn values<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a str> {
        self.items
            .iter()
            .filter(move |item| item.key == key && !item.is_left_out)
            .map(|item| item.value.as_str())
    }

    /// The last value, unless that is empty.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values(key).last().filter(|value| !value.is_empty())
    }

    pub fn is_true(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| value == "1" || config_file::boolean(value).unwrap_or(false))
    }

    pub fn has(&self, key: &str, value: &str) -> bool {
        self.values(key).any(|own| own == value)
    }

    /// Adds a value to a list.
    pub fn add(&mut self, key: &str, value: impl Into<String>) {
        let value = value.into();
        if !self.has(key, &value) {
            self.items.push(Item { key: key.to_owned(), value, is_left_out: false });
        }
    }

    pub fn set(&mut self, key: &str, value: impl Into<String>) {
        self.take(key);
        self.add(key, value);
    }

    pub fn set_default(&mut self, key: &str, value: impl Into<String>) {
        if self.get(key).is_none() {
            self.set(key, value);
        }
    }

    /// Removes a key, and returns its last value.
    pub fn take(&mut self, key: &str) -> Option<String> {
        let value = self.get(key).map(str::to_owned);
        self.items.retain(|item| item.key != key);
        value
    }

    /// The value of a flag among a component's arguments.
    pub fn argument(&self, key: &str, flag: &str) -> Option<&str> {
        self.values(key)
            .map(split)
            .filter(|(name, _)| name == flag)
            .last()
            .map(|(_, value)| value.unwrap_or("true"))
    }

    pub fn take_argument(&mut self, key: &str, flag: &str) -> Option<String> {
        let value = self.argument(key, flag).map(str::to_owned);
        self.items.retain(|item| item.key != key || split(&item.value).0 != flag);
        value
    }

    /// Returns whether there is an item with this name or key.
    pub fn leave_out(&mut self, name: &str) -> bool {
        let named = self.items.iter_mut().filter(|item| item.key == name || item.name() == name);
        named.map(|item| item.is_left_out = true).count() > 0
    }

    /// An item has the same line, whether it is left out or not.
    pub fn render(&self, source: &str) -> String {
        let mut text = format!("# Written by corten import {source}.\n");
        let mut sorted = Vec::from_iter(&self.items);
        sorted.stable_sort_by_key(|item| &item.key);
        for group in sorted.chunk_by(|one, other| one.key == other.key) {
            let comment = |is_left_out: bool| if is_left_out { "# " } else { "" };
            let quoted = |item: &Item| serde_json::Value::from(item.value.as_str()).to_string();
            let (key, is_left_out) = (&group[0].key, group.iter().all(|item| item.is_left_out));
            text += &match group {
                [item] => format!("{}{key}: {}\n", comment(is_left_out), quoted(item)),
                _ => format!("{}{key}:\n", comment(is_left_out)),
            };
            for item in group.iter().filter(|_| group.len() > 1) {
                text += &format!("{}  - {}\n", comment(item.is_left_out), quoted(item));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..Default::default()
        })]

        #[test]
        fn values_stay_text(one in "[!-~é]([ -~\n\té]{0,20}[!-~])?", other in "[ -~\n]{0,20}") {
            let mut config = Config::default();
            config.add("token", &one);
            config.add("kubelet-arg", format!("a={one}"));
            config.add("kubelet-arg", format!("b={other}"));
            assert!(config.leave_out("kubelet-arg=b"));
            let read = config_file::parse("config.yaml".as_ref(), &config.render("k3s")).unwrap();
            let expected = [config_file::Value::List(vec![format!("a={one}")]), config_file::Value::One(one)];
            assert_eq!(Vec::from_iter(read.into_iter().map(|entry| entry.value)), expected);
        }
    }
}
