//! Parses an env file that an init container wrote to an `emptyDir` (`fileKeyRef`, KEP-3721).
//!
//! The format is the subset of shell syntax that needs no expansion: `NAME='value'`, blank lines and
//! comments. A value may span several lines, but cannot contain a single quote.

use std::collections::BTreeMap;

/// Env files by volume name and path in the volume.
pub type EnvFiles = BTreeMap<(String, String), EnvFile>;

const BLANK: [char; 2] = [' ', '\t'];

/// The variables of a file, up to its first syntax error.
#[derive(Debug, Default)]
pub struct EnvFile {
    values: BTreeMap<String, String>,
    /// The line number of the error. The line's text is not reported, because it may hold a secret.
    fault: Option<usize>,
}

impl EnvFile {
    pub fn parse(text: &str) -> EnvFile {
        let mut file = EnvFile::default();
        let mut lines = text.lines().zip(1..);
        while let Some((line, number)) = lines.next() {
            let line = line.trim_start_matches(BLANK);
            if is_comment(line) {
                continue;
            }
            let Some((name, value)) = assignment(line, lines.by_ref().map(|(line, _)| line)) else {
                file.fault = Some(number);
                break;
            };
            file.values.entry(name.to_owned()).or_insert(value);
        }
        file
    }

    /// The first value of a variable. As upstream, an empty value counts as missing.
    ///
    /// # Errors
    /// The line number of a syntax error that precedes the variable.
    pub fn get(&self, name: &str) -> Result<Option<&str>, usize> {
        match (self.values.get(name), self.fault) {
            (None, Some(line)) => Err(line),
            (value, _) => Ok(value.map(String::as_str).filter(|value| !value.is_empty())),
        }
    }
}

fn is_comment(text: &str) -> bool {
    text.is_empty() || text.starts_with('#')
}

/// Parses one assignment, and consumes the `further` lines of a multi-line value.
fn assignment<'a>(line: &'a str, mut further: impl Iterator<Item = &'a str>) -> Option<(&'a str, String)> {
    let (name, rest) = line.split_once('=').filter(|(name, _)| !name.is_empty() && !name.ends_with(BLANK))?;
    let mut value = String::new();
    // In a shell, the text after a space would be a command, and the value empty.
    if rest.starts_with(BLANK) {
        return Some((name, value));
    }
    let mut rest = rest.strip_prefix('\'')?;
    loop {
        if let Some((last, after)) = rest.split_once('\'') {
            return is_comment(after.trim_start_matches(BLANK)).then(|| (name, value + last));
        }
        value.extend([rest, "\n"]);
        rest = further.next()?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_and_faults() {
        for (text, expect) in [
            ("K='v'", Ok(Some("v"))),
            ("# K='no'\n\n \tK='a $b \\n # c' # why\r\n", Ok(Some("a $b \\n # c"))),
            ("A='\nK=x\n'\nK='one\n\ntwo'", Ok(Some("one\n\ntwo"))),
            ("K='first'\nK='second'\nnonsense", Ok(Some("first"))),
            ("K=''\nK='v'", Ok(None)),
            ("K= 'v'", Ok(None)),
            ("A='v'", Ok(None)),
            ("A='1\n2'\nnonsense\nK='v'", Err(3)),
            ("K=v", Err(1)),
            ("K=", Err(1)),
            ("K ='v'", Err(1)),
            ("='v'", Err(1)),
            ("K='v'w", Err(1)),
            ("\nK='v\n", Err(2)),
        ] {
            assert_eq!(EnvFile::parse(text).get("K"), expect, "{text:?}");
        }
    }
}
