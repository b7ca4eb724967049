//! CEL device selectors. Each is compiled once, and evaluated once per device.

use std::sync::{Arc, Mutex, PoisonError};

use kinds::device_selector::Selector;

use super::pools::Offer;

/// The number of cached expressions.
const CACHE_SIZE: usize = 64;

/// A cache of recently used expressions.
#[derive(Default)]
pub(super) struct Expressions {
    known: Mutex<Vec<(Box<str>, Arc<Expression>)>>,
}

pub(super) struct Expression {
    program: Result<Selector, String>,
    /// The inventory version, and the cached results by offer index.
    results: Mutex<(u64, Vec<Option<bool>>)>,
}

/// A compile or runtime error of an expression.
pub(super) enum SelectorError {
    Compile(String),
    Run(String),
}

impl SelectorError {
    /// What follows the selector's number in upstream's message.
    pub fn describe(&self, device: &str) -> String {
        const ADVICE: &str = ". consider using CEL optional chaining (.? followed by orValue()) or guarding the check \
                              with has() for optional fields";
        match self {
            SelectorError::Compile(why) => format!(": CEL compile error: {why}"),
            SelectorError::Run(why) => {
                let advice = if why.contains("no such key:") { ADVICE } else { "" };
                format!(" on device {device}: CEL runtime error: {why}{advice}")
            }
        }
    }
}

impl Expressions {
    pub fn get(&self, source: &str) -> Arc<Expression> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, expression)) = known.iter().find(|(text, _)| **text == *source) {
            return expression.clone();
        }
        let expression = Expression { program: Selector::compile(source), results: Mutex::default() };
        let expression = Arc::new(expression);
        if known.len() == CACHE_SIZE {
            known.remove(0);
        }
        known.push((source.into(), expression.clone()));
        expression
    }
}

impl Expression {
    /// Whether it selects a device of this inventory.
    pub fn selects(&self, offer: &Offer, inventory: u64) -> Result<bool, SelectorError> {
        let program = self.program.as_ref().map_err(|why| SelectorError::Compile(why.clone()))?;
        let mut results = self.results.lock().unwrap_or_else(PoisonError::into_inner);
        if results.0 != inventory {
            *results = (inventory, Vec::new());
        }
        if results.1.len() <= offer.number {
            results.1.resize(offer.number + 1, None);
        }
        let known = &mut results.1[offer.number];
        if let Some(known) = known {
            return Ok(*known);
        }
        let selected =
            program.matches(&offer.slice.spec.driver, offer.device()).map_err(SelectorError::Run)?;
        Ok(*known.insert(selected))
    }
}
