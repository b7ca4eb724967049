//! Parses `KEY=VALUE:EFFECT` arguments and applies them to a node's taints.

use apimachinery::names;
use go_compat::quote;
use tree::{Value, json};

use crate::object::ValueExt as _;
use crate::{Error, Result, error, fail};

#[derive(Debug)]
struct Taint {
    key: String,
    value: String,
    /// Empty in a removal that covers every effect.
    effect: String,
}

impl Taint {
    fn parse(text: &str) -> Result<Taint> {
        let (key, value, effect) = match *text.split(':').collect::<Vec<_>>() {
            [key] => (key, "", ""),
            [pair, effect] => {
                if !matches!(effect, "NoSchedule" | "PreferNoSchedule" | "NoExecute") {
                    fail!("invalid taint effect: {effect}, unsupported taint effect");
                }
                let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                if value.contains('=') {
                    fail!("invalid taint spec: {text}");
                }
                (key, value, effect)
            }
            _ => fail!("invalid taint spec: {text}"),
        };
        for problems in [names::is_label_value(value), names::is_qualified_name(key)] {
            if !problems.is_empty() {
                fail!("invalid taint spec: {text}, {}", problems.join("; "));
            }
        }
        Ok(Taint { key: key.into(), value: value.into(), effect: effect.into() })
    }

    fn covers(&self, key: &str, effect: &str) -> bool {
        self.key == key && (self.effect.is_empty() || self.effect == effect)
    }

    fn matches(&self, taint: &Value) -> bool {
        self.covers(taint["key"].text(), taint["effect"].text())
    }

    fn to_value(&self) -> Value {
        match self.value.is_empty() {
            true => json!({"key": self.key, "effect": self.effect}),
            false => json!({"key": self.key, "value": self.value, "effect": self.effect}),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct TaintChanges {
    additions: Vec<Taint>,
    removals: Vec<Taint>,
}

impl TaintChanges {
    pub fn parse(arguments: &[String]) -> Result<TaintChanges> {
        let mut changes = TaintChanges::default();
        for argument in arguments {
            if let Some(removal) = argument.strip_suffix('-') {
                changes.removals.push(Taint::parse(removal)?);
                continue;
            }
            let taint = Taint::parse(argument)?;
            let Taint { key, value, effect } = &taint;
            if effect.is_empty() {
                fail!("invalid taint spec: {argument}");
            }
            if changes.additions.iter().any(|earlier| earlier.covers(key, effect)) {
                fail!("duplicated taints with the same key and effect: {{{key} {value} {effect} <nil>}}");
            }
            changes.additions.push(taint);
        }
        Ok(changes)
    }

    pub fn check_conflicts(&self) -> Result<()> {
        let conflicts: Vec<String> = (self.additions.iter())
            .flat_map(|added| {
                self.removals.iter().filter(|removal| removal.covers(&added.key, &added.effect))
            })
            .map(|removal| format!("{}={}", removal.key, removal.effect))
            .collect();
        if !conflicts.is_empty() {
            fail!(
                "can not both modify and remove the following taint(s) in the same command: {}",
                conflicts.join(", ")
            );
        }
        Ok(())
    }

    /// Returns the node's new taints, additions first, and the word that reports the change.
    pub fn apply(&self, node: &Value, overwrite: bool) -> Result<(Vec<Value>, &'static str)> {
        let old = node["spec"]["taints"].items();
        let replaced: Vec<&str> = (self.additions.iter())
            .filter(|added| old.iter().any(|taint| added.matches(taint)))
            .map(|added| added.key.as_str())
            .collect();
        if !overwrite && !replaced.is_empty() {
            let (name, keys) = (node.name(), replaced.join(","));
            fail!("node {name} already has {keys} taint(s) with same effect(s) and --overwrite is false");
        }
        let kept = old.iter().filter(|taint| !self.additions.iter().any(|added| added.matches(taint)));
        let mut taints: Vec<Value> =
            self.additions.iter().map(Taint::to_value).chain(kept.cloned()).collect();
        let mut missing = Vec::new();
        for removal in &self.removals {
            let before = taints.len();
            taints.retain(|taint| !removal.matches(taint));
            if taints.len() == before {
                let separator = if removal.effect.is_empty() { "" } else { ":" };
                missing.push(error!(
                    "taint {} not found",
                    quote(&[&removal.key, separator, &removal.effect].concat())
                ));
            }
        }
        Error::aggregate(missing)?;
        let operation = match (overwrite, self.additions.is_empty(), self.removals.is_empty()) {
            (false, true, _) => "untainted",
            (false, false, true) => "tainted",
            _ => "modified",
        };
        Ok((taints, operation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(line: &str, overwrite: bool) -> Result<String> {
        let taints =
            json!([{"key": "a", "effect": "NoSchedule"}, {"key": "a", "value": "1", "effect": "NoExecute"}]);
        let node = json!({"metadata": {"name": "n"}, "spec": {"taints": taints}});
        let changes = TaintChanges::parse(&line.split(' ').map(String::from).collect::<Vec<_>>())?;
        changes.check_conflicts()?;
        let (taints, operation) = changes.apply(&node, overwrite)?;
        let shown = |taint: &Value| [taint["key"].text(), taint["value"].text()].concat();
        Ok(format!("{operation} {}", taints.iter().map(shown).collect::<Vec<_>>().join(",")))
    }

    #[test]
    fn changes_are_applied() {
        for (line, overwrite, expected) in [
            ("b=2:NoSchedule", false, "tainted b2,a,a1"),
            ("a-", false, "untainted "),
            ("a=other:NoExecute-", false, "untainted a"),
            ("b:NoSchedule a:NoSchedule-", false, "modified b,a1"),
            ("a=2:NoExecute", true, "modified a2,a"),
        ] {
            assert_eq!(outcome(line, overwrite).unwrap(), expected, "{line}");
        }
    }

    #[test]
    fn bad_changes_are_refused() {
        for (line, expected) in [
            ("a=2:NoExecute", "node n already has a taint(s)"),
            ("b:NoExecute-", "taint \"b:NoExecute\" not found"),
            ("b:Never", "invalid taint effect: Never"),
            ("b=1=2:NoExecute", "invalid taint spec: b=1=2:NoExecute"),
            ("b=1", "invalid taint spec: b=1, name part"),
            ("b:NoExecute b=1:NoExecute", "duplicated taints"),
            ("b:NoExecute b-", "can not both modify and remove"),
        ] {
            let message = outcome(line, false).unwrap_err().to_string();
            assert!(message.starts_with(expected), "{line}: {message}");
        }
    }
}
