//! Limits on the estimated cost of a schema's CEL rules.

use apimachinery::field::{Error, ErrorList, Path};

/// The maximum estimated cost of one rule.
pub(super) const RULE_LIMIT: u64 = 10_000_000;
/// The maximum estimated cost of all rules of a schema.
const TOTAL_LIMIT: u64 = 100_000_000;
/// How many rules the error names when the total is too high.
const MAX_REPORTED_RULES: usize = 4;

/// The accumulated cost of rules.
#[derive(Default)]
pub(super) struct Costs {
    total: u64,
    /// The most expensive rules with their paths, in descending order.
    most: Vec<(String, u64)>,
}

impl Costs {
    pub fn observe(&mut self, path: &Path<'_>, cost: u64) {
        self.total = self.total.saturating_add(cost);
        if cost < TOTAL_LIMIT / 100 {
            return;
        }
        let at = self.most.partition_point(|(_, known)| *known >= cost);
        if at < MAX_REPORTED_RULES {
            self.most.insert(at, (path.text(), cost));
            self.most.truncate(MAX_REPORTED_RULES);
        }
    }

    /// Reports errors if the total is too high. `path` is the path of the schema.
    pub fn check(&self, path: &Path<'_>, errors: &mut ErrorList) {
        if self.total <= TOTAL_LIMIT {
            return;
        }
        for (at, _) in &self.most {
            let why =
                "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            errors.push(Error::forbidden(&Path::new(at), why));
        }
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        errors.push(Error::forbidden(path, message(what, self.total, TOTAL_LIMIT)));
    }
}

/// The message that says by what factor a cost exceeds its limit.
pub(super) fn message(what: &str, cost: u64, limit: u64) -> String {
    let exceeded = cost as f64 / limit as f64;
    let factor = match exceeded {
        _ if exceeded > 100.0 => "more than 100x".to_owned(),
        _ if exceeded < 1.5 => format!("{exceeded:.6}x"),
        _ => format!("{exceeded:.1}x"),
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    )
}
