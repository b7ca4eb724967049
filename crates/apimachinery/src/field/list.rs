//! A list of validation errors whose total size is bounded, so that it fits in a response.

use std::ops::Deref;

use ordered::StableSort;
use tree::Value;

use super::{Error, ErrorBudget, ErrorType, Path};

/// Validation errors in the order found, until their messages exhaust the [`ErrorBudget`]. A final error then says
/// that there are more.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ErrorList {
    reported: Vec<Error>,
    room: ErrorBudget,
    omitted: usize,
    /// See [`ErrorList::unless_passed`].
    pub passed: Option<Value>,
}

impl ErrorList {
    pub const fn new() -> ErrorList {
        ErrorList { reported: Vec::new(), room: ErrorBudget::new(), omitted: 0, passed: None }
    }

    pub fn push(&mut self, error: Error) {
        if self.room.admits(|| error.field.len() + error.body().len()) {
            self.reported.push(error);
            return;
        }
        if self.omitted == 0 {
            self.reported.push(Error::new(
                ErrorType::TooMany,
                &Path::NIL,
                None,
                ErrorBudget::OMITTED_MESSAGE,
            ));
        }
        self.omitted += 1;
    }

    /// The number of errors found, including omitted ones. A check can use it to see whether it added any.
    pub fn found(&self) -> usize {
        self.reported.len() + self.omitted.saturating_sub(1)
    }

    /// Runs an expensive check, unless `part` is the value in `passed`. If the check finds no errors, `part`
    /// is stored there. A caller that keeps `passed` for the object's next update skips the check. An object
    /// may have only one such check, which must depend only on its part.
    pub fn unless_passed(&mut self, part: &Value, check: impl FnOnce(&mut ErrorList)) {
        let found = self.found();
        if !self.has_passed(part) {
            check(self);
        }
        if self.found() == found {
            self.passed = Some(part.clone());
        }
    }

    /// Whether [`ErrorList::unless_passed`] would skip the check for this part.
    pub fn has_passed(&self, part: &Value) -> bool {
        self.passed.as_ref() == Some(part)
    }

    /// Sorts by message. The error about omitted errors stays last.
    pub fn sort(&mut self) {
        let faults = self.reported.len() - usize::from(self.is_full());
        self.reported[..faults].stable_sort_by_cached_key(Error::to_string);
    }

    /// Whether an error has been omitted. A check whose errors are expensive to format, or arise per pair of
    /// elements, may then stop.
    pub fn is_full(&self) -> bool {
        self.omitted > 0
    }
}

/// The errors that are reported.
impl Deref for ErrorList {
    type Target = [Error];

    fn deref(&self) -> &[Error] {
        &self.reported
    }
}

impl Extend<Error> for ErrorList {
    fn extend<I: IntoIterator<Item = Error>>(&mut self, errors: I) {
        errors.into_iter().for_each(|error| self.push(error));
    }
}

impl FromIterator<Error> for ErrorList {
    fn from_iter<I: IntoIterator<Item = Error>>(errors: I) -> ErrorList {
        let mut list = ErrorList::new();
        list.extend(errors);
        list
    }
}

impl From<Error> for ErrorList {
    fn from(error: Error) -> ErrorList {
        ErrorList::from_iter([error])
    }
}

impl IntoIterator for ErrorList {
    type Item = Error;
    type IntoIter = std::vec::IntoIter<Error>;

    fn into_iter(self) -> Self::IntoIter {
        self.reported.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_has_passed_is_not_checked_again() {
        let (mut errors, mut checked) = (ErrorList::new(), Vec::new());
        for part in ["good", "good", "bad", "bad", "good", "other"] {
            errors.unless_passed(&part.into(), |errors| {
                checked.push(part);
                errors.extend((part == "bad").then(|| Error::required(&Path::NIL, "")));
            });
        }
        assert_eq!((checked, errors.len()), (vec!["good", "bad", "bad", "other"], 2));
    }

    #[test]
    fn what_does_not_fit_is_counted_and_reported_missing() {
        let path = Path::new("a");
        let fault = |n: usize| Error::invalid(&path.index(n), "x".repeat(1000), "");
        let few: ErrorList = (0..1000).map(fault).collect();
        assert_eq!((few.found(), few.len(), few.is_full()), (1000, 1000, false));

        let many: ErrorList = (0..5000).map(fault).collect();
        assert_eq!((many.found(), many.is_full()), (5000, true));
        let (last, earlier) = many.split_last().unwrap();
        assert_eq!(earlier, (0..earlier.len()).map(fault).collect::<Vec<_>>());
        assert!((1000..1050).contains(&earlier.len()), "{}", earlier.len());
        assert_eq!(last.to_string(), "<nil>: Too many: further errors are omitted");
    }
}
