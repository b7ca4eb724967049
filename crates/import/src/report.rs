//! What an import tells the user before it changes anything.

use std::fmt::{self, Display};

#[derive(Debug, Default)]
pub struct Report {
    pub steps: Vec<String>,
    /// What will behave differently afterwards.
    pub differences: Vec<String>,
    /// Why the import cannot be done, each with its remedy.
    pub obstacles: Vec<String>,
}

impl Report {
    pub(crate) fn step(&mut self, text: impl Into<String>) {
        self.steps.push(text.into());
    }

    pub(crate) fn differs(&mut self, text: impl Into<String>) {
        self.differences.push(text.into());
    }

    /// Adds a difference that concerns these things, if there are any.
    pub(crate) fn differs_for(&mut self, text: &str, things: impl IntoIterator<Item = impl Display>) {
        let things = ordered::btree_set(things.into_iter().map(|it| it.to_string()));
        if !things.is_empty() {
            self.differs(format!("{text}: {}", Vec::from_iter(things).join(", ")));
        }
    }

    pub(crate) fn refuse(&mut self, text: impl Into<String>) {
        self.obstacles.push(text.into());
    }
}

/// One item to a line. Objects may hold control characters.
pub(crate) fn bullets(items: &[String]) -> String {
    let line = |text: &str| text.replace(char::is_control, " ");
    let item = |text: &String| format!("\n  - {}", Vec::from_iter(text.lines().map(line)).join("\n    "));
    items.iter().map(item).collect()
}

impl Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "The plan:{}", bullets(&self.steps))?;
        if !self.differences.is_empty() {
            write!(f, "\nWhat will be different:{}", bullets(&self.differences))?;
        }
        Ok(())
    }
}

pub(crate) fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}
