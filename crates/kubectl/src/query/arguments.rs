//! The forms of positional arguments that name objects.

use crate::{Result, fail};

#[derive(Debug, PartialEq)]
pub(super) enum Arguments {
    None,
    /// `pods,services`.
    Types(Vec<String>),
    /// `pods a b`.
    Names(String, Vec<String>),
    /// `pod/a service/b`, or `pods,services a`.
    Pairs(Vec<(String, String)>),
}

impl Arguments {
    pub fn parse(arguments: &[String]) -> Result<Arguments> {
        let Some((first, names)) = arguments.split_first() else { return Ok(Arguments::None) };
        let types: indexmap::IndexSet<&str> = first.split(',').collect();
        if types.len() > 1 && !names.is_empty() {
            let combined =
                types.iter().flat_map(|kind| names.iter().map(move |name| pair(&format!("{kind}/{name}"))));
            return combined.collect::<Result<_>>().map(Arguments::Pairs);
        }
        match arguments.iter().filter(|argument| argument.contains('/')).count() {
            0 if names.is_empty() => Ok(Arguments::Types(types.into_iter().map(str::to_owned).collect())),
            0 => Ok(Arguments::Names(types[0].to_owned(), names.to_vec())),
            count if count == arguments.len() => {
                arguments.iter().map(|argument| pair(argument)).collect::<Result<_>>().map(Arguments::Pairs)
            }
            _ => fail!(
                "there is no need to specify a resource type as a separate argument when passing arguments in \
                 resource/name form (e.g. 'kubectl get resource/<resource_name>' instead of 'kubectl get resource \
                 resource/<resource_name>'"
            ),
        }
    }
}

fn pair(argument: &str) -> Result<(String, String)> {
    match argument.split('/').collect::<Vec<_>>()[..] {
        [kind, name] if !kind.is_empty() && !name.is_empty() && !kind.contains(',') => {
            Ok((kind.to_owned(), name.to_owned()))
        }
        [_, _] => fail!("arguments in resource/name form must have a single resource and name"),
        _ => fail!("arguments in resource/name form may not have more than one slash"),
    }
}

/// Splits the arguments into those that name objects, and the `KEY=VALUE` and `KEY-` that follow. `what` names
/// the pairs in the error.
pub fn split_pairs<'a>(arguments: &'a [String], what: &str) -> Result<(&'a [String], &'a [String])> {
    let is_pair = |word: &String| {
        (word.contains('=') && !word.starts_with('=')) || (word.ends_with('-') && word != "-")
    };
    let (objects, pairs) = arguments.split_at(arguments.iter().position(is_pair).unwrap_or(arguments.len()));
    match pairs.iter().find(|word| !is_pair(word)) {
        Some(misplaced) => fail!("all resources must be specified before {what} changes: {misplaced}"),
        None => Ok((objects, pairs)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_is_recognized() {
        for (line, expected) in [
            ("po,svc,po", r#"Types(["po", "svc"])"#),
            ("po a b", r#"Names("po", ["a", "b"])"#),
            ("po,svc a", r#"Pairs([("po", "a"), ("svc", "a")])"#),
            ("po/a svc/b", r#"Pairs([("po", "a"), ("svc", "b")])"#),
            ("po po/a", "there is no need"),
            ("po/a/b", "arguments in resource/name form may not have more than one slash"),
            ("po/", "arguments in resource/name form must have a single resource and name"),
        ] {
            let parsed = Arguments::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
            let text = parsed.map_or_else(|error| error.to_string(), |parsed| format!("{parsed:?}"));
            assert!(text.starts_with(expected), "{line}: {text}");
        }
    }
}
