//! Warnings about a component's settings. A standalone component logs them; `up` collects them and reports
//! them as problems.

use std::cell::RefCell;

thread_local! {
    static COLLECTED: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Warns that a setting is accepted but has no effect, or only a partial one.
pub fn warn(message: impl Into<String>) {
    let message = message.into();
    COLLECTED.with_borrow_mut(|collected| match collected {
        Some(all) if all.contains(&message) => {}
        Some(all) => all.push(message),
        None => tracing::warn!("{message}"),
    });
}

/// Runs `work`, and returns its warnings instead of logging them.
pub fn collect<T>(work: impl FnOnce() -> T) -> (T, Vec<String>) {
    let outer = COLLECTED.replace(Some(Vec::new()));
    let result = work();
    (result, COLLECTED.replace(outer).unwrap_or_default())
}
