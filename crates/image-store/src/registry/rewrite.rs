//! k3s's `rewrite`: the name that a repository has on a mirror.

use std::cmp::Reverse;

use ordered::StableSort;
use regex::Regex;

/// The rules of one mirror, the longest pattern first. k3s tries them in a random order.
#[derive(Debug, Clone, Default)]
pub struct Rewrites(Vec<(Regex, String)>);

impl Rewrites {
    /// Takes patterns with their replacements, in which `$1`, `${1}` and `${name}` stand for groups, as in Go.
    pub fn new<'a>(rules: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Rewrites, String> {
        let compile = |(pattern, replacement): (&str, &str)| {
            let regex = Regex::new(pattern).map_err(|error| {
                let why = error.to_string();
                let why = why.lines().last().unwrap_or_default().trim_start_matches("error: ");
                format!("{pattern:?} is not a regular expression: {why}")
            })?;
            Ok((regex, replacement.to_owned()))
        };
        let mut rules = rules.into_iter().map(compile).collect::<Result<Vec<_>, String>>()?;
        rules.stable_sort_by_key(|(regex, _)| Reverse(regex.as_str().len()));
        Ok(Rewrites(rules))
    }

    /// Applies the first rule that changes the name.
    pub fn apply(&self, repository: &str) -> Result<String, String> {
        let mut results =
            self.0.iter().map(|(regex, to)| (regex, regex.replace_all(repository, to.as_str())));
        let Some((regex, name)) = results.find(|(_, name)| name != repository) else {
            return Ok(repository.to_owned());
        };
        // Wider than the grammar of names, which some registries exceed, but nothing with a meaning in a URL.
        let is_component = |part: &str| {
            part.starts_with(|c: char| c.is_ascii_alphanumeric())
                && part.chars().all(|c| c.is_ascii_alphanumeric() || "._-:".contains(c))
        };
        if !name.split('/').all(is_component) {
            return Err(format!(
                "the rewrite {:?} turns {repository} into {name:?}, which is not the name of a repository",
                regex.as_str()
            ));
        }
        Ok(name.into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_pattern_that_changes_the_name_applies() {
        let rules = [("(.*)", "all/$1"), ("^team/(?P<rest>.*)", "x/${rest}-y"), ("^(library/kept.*)$", "$1")];
        let rewrites = Rewrites::new(rules).unwrap();
        for (name, expect) in
            [("team/a/b", "x/a/b-y"), ("other/a", "all/other/a"), ("library/kept", "all/library/kept")]
        {
            assert_eq!(rewrites.apply(name).unwrap(), expect);
        }
        assert_eq!(Rewrites::new([("^a/", "b/")]).unwrap().apply("c/a/d").unwrap(), "c/a/d");
    }

    #[test]
    fn mistakes_are_named() {
        assert_eq!(
            Rewrites::new([("(a", "")]).unwrap_err(),
            "\"(a\" is not a regular expression: unclosed group"
        );
        for replacement in ["../$1", "a/$2", "/$1", "$1?x", ""] {
            let error = Rewrites::new([("^(.*)$", replacement)]).unwrap().apply("app").unwrap_err();
            assert!(error.contains("not the name of a repository"), "{replacement}: {error}");
        }
    }
}
