//! Regular expression functions. [`crate::re2`] compiles the patterns.

use regex::Regex;

use crate::error::Error;
use crate::library::{int, string};
use crate::re2::{Pattern, Patterns};
use crate::value::{MAX_LIST_ITEMS, Result, Value};
use crate::work::{self, CREATED_BYTES_PER_STEP, READ_BYTES_PER_STEP};

/// Steps charged per unit of a pattern's weight, on its first use.
const COMPILING: u64 = 4;
/// One step is charged per this many bytes times pattern width, for input that a search may have read past
/// its match. Few searches read that far.
const REREAD: usize = 1024;

/// Whether the second argument is a pattern.
pub(crate) fn takes_pattern(function: &str) -> bool {
    matches!(function, "matches" | "find" | "findAll")
}

pub(crate) fn apply<'a>(function: &str, patterns: &Patterns, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (pattern, is_new) = patterns.get(string(args, 1)?).ok_or(Error::CostExceeded)?;
    if is_new {
        work::spend(pattern.weight().saturating_mul(COMPILING) as usize)?;
    }
    let before = if function == "matches" { "" } else { "Illegal regex: " };
    let regex = pattern.regex().map_err(|why| Error::new(format!("{before}{why}")))?;
    let text = string(args, 0)?;
    // The cost depends on the pattern's length, but `{1000}` is short and slow.
    work::spend(text.len().saturating_mul(pattern.width()) / READ_BYTES_PER_STEP)?;
    match function {
        "matches" => Ok(Value::Bool(regex.is_match(text))),
        "find" => Ok(Value::string(regex.find(text).map_or("", |it| it.as_str()))),
        _ => find_all(regex, &pattern, args),
    }
}

fn find_all<'a>(regex: &Regex, pattern: &Pattern, args: &[Value<'a>]) -> Result<Value<'a>> {
    let most = if args.len() > 2 { usize::try_from(int(args, 2)?).unwrap_or(usize::MAX) } else { usize::MAX };
    let text = string(args, 0)?;
    work::spend(text.len() / CREATED_BYTES_PER_STEP)?;
    let ahead = pattern.ahead(text);
    let mut found = Vec::new();
    for it in regex.find_iter(text).take(most) {
        // The search may have read on, looking for a better match that did not exist.
        work::spend(1 + ahead.min(text.len() - it.end()).saturating_mul(pattern.width()) / REREAD)?;
        if found.len() == MAX_LIST_ITEMS {
            return Err(Error::CostExceeded);
        }
        found.push(Value::string(it.as_str()));
    }
    Ok(Value::list(found))
}
