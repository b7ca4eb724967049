//! The syntax of command-line flags in Go's `flag` package and in `pflag`, with their error texts.
//!
//! Each function reads one word that starts with a dash, and takes the value from `rest` if it has to. What a
//! value means, and what is not a flag, is up to the program.

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    #[error("flag provided but not defined: -{0}")]
    Undefined(String),
    #[error("unknown flag: --{0}")]
    Unknown(String),
    #[error("unknown shorthand flag: '{0}' in -{1}")]
    UnknownShorthand(char, String),
    #[error("flag needs an argument: {0}")]
    NoArgument(String),
}

/// What the syntax depends on in the definition of a flag.
pub trait Flag {
    fn has_name(&self, name: &str) -> bool;
    fn short(&self) -> Option<char>;
    /// Its value when it is given without `=VALUE`. Such a flag never takes the next word.
    fn implicit(&self) -> Option<&'static str>;
}

/// The name and the value in `-name`, `--name` or `--name=value`.
pub fn split(word: &str) -> (&str, Option<&str>) {
    let flag = word.strip_prefix("--").or_else(|| word.strip_prefix('-')).unwrap_or(word);
    flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)))
}

/// The `flag` package: one dash or two, and no short names. `is_boolean` returns `None` for an unknown name.
/// Returns the name and the value.
pub fn read_flag<'a>(
    word: &'a str,
    rest: &mut impl Iterator<Item = &'a str>,
    is_boolean: impl FnOnce(&str) -> Option<bool>,
) -> Result<(&'a str, &'a str), Error> {
    let (name, attached) = split(word);
    let is_boolean = is_boolean(name).ok_or_else(|| Error::Undefined(name.to_owned()))?;
    let value = attached.or(is_boolean.then_some("true")).or_else(|| rest.next());
    Ok((name, value.ok_or_else(|| Error::NoArgument(format!("-{name}")))?))
}

/// `pflag`: `--name`, or a group of short names such as `-it`, `-oyaml` or `-n=dev`. Returns each flag that
/// the word sets, as its position in `flags` and its value.
pub fn read_pflag<'a>(
    word: &'a str,
    rest: &mut impl Iterator<Item = &'a str>,
    flags: &[&impl Flag],
) -> Result<Vec<(usize, &'a str)>, Error> {
    if let Some(long) = word.strip_prefix("--") {
        if long.starts_with(['-', '=']) {
            return Err(Error::Syntax(word.to_owned()));
        }
        let (name, attached) = split(word);
        let position = flags.iter().position(|flag| flag.has_name(name));
        let position = position.ok_or_else(|| Error::Unknown(name.to_owned()))?;
        let value = attached.or(flags[position].implicit()).or_else(|| rest.next());
        return Ok(vec![(position, value.ok_or_else(|| Error::NoArgument(word.to_owned()))?)]);
    }
    let (mut shorts, mut values) = (word.strip_prefix('-').unwrap_or(word), Vec::new());
    while let Some(short) = shorts.chars().next() {
        let position = flags.iter().position(|flag| flag.short() == Some(short));
        let position = position.ok_or_else(|| Error::UnknownShorthand(short, shorts.to_owned()))?;
        let after = &shorts[short.len_utf8()..];
        let attached = after.strip_prefix('=').filter(|value| !value.is_empty());
        let value;
        (value, shorts) = match (attached, flags[position].implicit()) {
            (Some(attached), _) => (attached, ""),
            (None, Some(implicit)) => (implicit, after),
            (None, None) if !after.is_empty() => (after, ""),
            (None, None) => {
                (rest.next().ok_or_else(|| Error::NoArgument(format!("'{short}' in -{shorts}")))?, "")
            }
        };
        values.push((position, value));
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Its short name is its first letter.
    impl Flag for (&str, Option<&'static str>) {
        fn has_name(&self, name: &str) -> bool {
            self.0 == name
        }

        fn short(&self) -> Option<char> {
            self.0.chars().next()
        }

        fn implicit(&self) -> Option<&'static str> {
            self.1
        }
    }

    fn pflag<'a>(word: &'a str, next: Option<&'a str>) -> Result<Vec<(usize, &'a str)>, Error> {
        read_pflag(word, &mut next.into_iter(), &[&("tty", Some("true")), &("output", None)])
    }

    #[test]
    fn errors_have_the_texts_of_pflag() {
        for (word, expected) in [
            ("---tty", "bad flag syntax: ---tty"),
            ("--x=1", "unknown flag: --x"),
            ("-txy", "unknown shorthand flag: 'x' in -xy"),
            ("--output", "flag needs an argument: --output"),
            ("-to", "flag needs an argument: 'o' in -o"),
        ] {
            assert_eq!(pflag(word, None).unwrap_err().to_string(), expected);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn every_spelling_gives_the_value(value in "[-a-z é][-=a-z é]{0,6}") {
            for (word, next) in [
                (format!("--output={value}"), None),
                (format!("-o={value}"), None),
                (format!("-o{value}"), None),
                ("--output".into(), Some(&*value)),
                ("-o".into(), Some(&*value)),
            ] {
                prop_assert_eq!(pflag(&word, next), Ok(vec![(1, &*value)]));
            }
            prop_assert_eq!(pflag("-to", Some(&value)), Ok(vec![(0, "true"), (1, &*value)]));
            for word in ["-output".into(), "--output".into(), format!("-output={value}")] {
                let read = read_flag(&word, &mut [&*value].into_iter(), |_| Some(false));
                prop_assert_eq!(read, Ok(("output", &*value)));
            }
        }
    }
}
