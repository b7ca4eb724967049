//! Collects the errors of a configuration, so that the user can correct all of them in one round.

use std::collections::HashSet;
use std::fmt;

use anyhow::{Error, Result};

/// A file that is no configuration at all may have an error in every line.
const MAX_SHOWN: usize = 100;

#[derive(Debug, Default)]
pub struct ErrorList {
    errors: Vec<Error>,
    texts: HashSet<String>,
}

impl ErrorList {
    /// A list adds each of its errors. One that is listed already is left out.
    pub fn push(&mut self, error: Error) {
        // `downcast` alone would also match below a context, and drop that.
        if error.chain().next().is_some_and(|outermost| outermost.is::<ErrorList>()) {
            error
                .downcast::<ErrorList>()
                .into_iter()
                .flat_map(|list| list.errors)
                .for_each(|it| self.push(it));
        } else if self.texts.insert(format!("{error:#}")) {
            self.errors.push(error);
        }
    }

    /// The value, or `None` if the error has been added.
    pub fn keep<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.push(error)).ok()
    }

    pub fn is_empty(&self) -> bool {
        self.errors.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Error> {
        self.errors.iter()
    }

    /// For an error after which nothing else can be checked.
    pub fn ending_with(mut self, last: Error) -> Error {
        self.push(last);
        self.into_error()
    }

    pub fn finish(self) -> Result<()> {
        if self.is_empty() { Ok(()) } else { Err(self.into_error()) }
    }

    /// A single error stays as it is.
    fn into_error(mut self) -> Error {
        if self.errors.len() == 1 { self.errors.remove(0) } else { self.into() }
    }
}

impl fmt::Display for ErrorList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the configuration has {} errors:", self.errors.len())?;
        for error in self.errors.iter().take(MAX_SHOWN) {
            write!(f, "\n- {}", format!("{error:#}").replace('\n', "\n  "))?;
        }
        match self.errors.len().saturating_sub(MAX_SHOWN) {
            0 => Ok(()),
            rest => write!(f, "\n- and {rest} more"),
        }
    }
}

impl std::error::Error for ErrorList {}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    fn list(count: usize) -> Result<()> {
        let mut all = ErrorList::default();
        (0..count).for_each(|number| all.push(anyhow!("e{number}")));
        all.finish()
    }

    #[test]
    fn lists_merge_and_a_long_one_is_cut() {
        let mut all = ErrorList::default();
        for count in [0, 1, 2] {
            assert_eq!(all.keep(list(count)).is_some(), count == 0);
        }
        assert_eq!(all.to_string(), "the configuration has 2 errors:\n- e0\n- e1");
        assert_eq!(list(1).unwrap_err().to_string(), "e0");
        assert!(list(103).unwrap_err().to_string().ends_with("- e99\n- and 3 more"));
    }
}
