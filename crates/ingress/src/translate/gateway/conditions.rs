//! Builds status conditions.

use tree::{Value, json};

use super::objects::Metadata;

/// Why a condition is not as it should be. The reasons are Gateway API's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub reason: &'static str,
    pub message: String,
}

impl Problem {
    pub fn new(reason: &'static str, message: impl Into<String>) -> Problem {
        Problem { reason, message: message.into() }
    }
}

/// One list of conditions.
pub struct Conditions<'a> {
    old: &'a Value,
    generation: i64,
    now: &'a str,
    all: Vec<Value>,
}

impl<'a> Conditions<'a> {
    /// `old` is the object in the status that has the present conditions.
    pub fn new(old: &'a Value, metadata: &Metadata, now: &'a str) -> Conditions<'a> {
        Conditions { old, generation: metadata.generation, now, all: Vec::new() }
    }

    pub fn add(&mut self, name: &str, is_true: bool, reason: &str, message: &str) {
        let status = if is_true { "True" } else { "False" };
        let unchanged =
            items(&self.old["conditions"]).find(|it| it["type"] == name && it["status"] == status);
        let since = unchanged.and_then(|it| it["lastTransitionTime"].as_str()).unwrap_or(self.now);
        self.all.push(json!({"type": name, "status": status, "reason": reason, "message": message,
            "observedGeneration": self.generation, "lastTransitionTime": since}));
    }

    /// Adds a condition that is true unless there is a problem.
    pub fn check(&mut self, name: &str, problem: Option<&Problem>) {
        match problem {
            Some(problem) => self.add(name, false, problem.reason, &problem.message),
            None => self.add(name, true, name, ""),
        }
    }

    pub fn finish(self) -> Value {
        list(self.all)
    }
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn list(items: impl IntoIterator<Item = Value>) -> Value {
    items.into_iter().collect::<tree::List>().into()
}
