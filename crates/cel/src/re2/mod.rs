//! Regular expressions in Go's (RE2) syntax, run by the `regex` crate.
//!
//! The two syntaxes are nearly the same, and the differences are rewritten: `\d`, `\s`, `\w` and `\b` are
//! ASCII only, `[` and `&&` are literal inside a class, `\Q…\E` quotes, `\z` matches the end, and `\C` is
//! rejected. Repetition is limited to a thousand, as in RE2, and a pattern that compiles to more than sixteen
//! megabytes is rejected.

mod cache;
mod overrun;
mod weight;

use regex::{Regex, RegexBuilder};

pub use cache::{Pattern, Patterns};

/// The maximum repetition count: `a{1000}`.
const MAX_REPETITIONS: u32 = 1000;
/// The maximum size of a compiled pattern in bytes.
const MAX_COMPILED_BYTES: usize = 16 << 20;
/// The size in bytes of a search's state cache: this base, plus an amount per unit of weight. With the right
/// input, even the shortest pattern fills whatever it is given.
const STATES: usize = 64 << 10;
const STATES_PER_WEIGHT: usize = 128;
/// The maximum length of a pattern in bytes.
const MAX_PATTERN_BYTES: usize = 64 << 10;
/// Heavier patterns would exceed the size limit, and are not compiled at all. See [`check`].
const MAX_WEIGHT: u64 = 4_000_000;

/// A well-formed pattern, in the `regex` crate's syntax.
struct ParsedPattern {
    translated: String,
    measure: weight::Measure,
}

impl ParsedPattern {
    /// The pattern with non-capturing groups, because a search's memory grows with groups times states.
    fn without_groups(&self) -> String {
        let (mut out, mut from) = (String::new(), 0);
        for opening in &self.measure.groups {
            out.push_str(&self.translated[from..opening.start]);
            out.push_str("(?:");
            from = opening.end;
        }
        out.push_str(&self.translated[from..]);
        out
    }
}

/// Compiles a pattern that is kept permanently. Client-supplied patterns go through [`Patterns`].
///
/// # Errors
/// A message like Go's: ``error parsing regexp: missing closing ): `a(b` ``.
pub fn compile(expression: &str) -> Result<Regex, String> {
    let read = read(expression)?;
    build(expression, &read.translated, read.measure.weight)
}

fn build(expression: &str, translated: &str, weight: u64) -> Result<Regex, String> {
    let too_large = || format!("expression is too large: `{expression}`");
    if weight > MAX_WEIGHT {
        return Err(too_large());
    }
    let states = (STATES + weight as usize * STATES_PER_WEIGHT).min(MAX_COMPILED_BYTES);
    let mut builder = RegexBuilder::new(translated);
    builder.size_limit(MAX_COMPILED_BYTES).dfa_size_limit(states).nest_limit(weight::MAX_NESTING);
    builder.build().map_err(|why| match why {
        regex::Error::CompiledTooBig(_) => too_large(),
        why => reason(&why.to_string(), expression),
    })
}

/// The first nested repetition (`a**`) in an otherwise well-formed pattern.
fn nested_repetition(expression: &str) -> Option<&str> {
    let bytes = expression.as_bytes();
    let find =
        |text: &str, from: usize| expression.get(from..).and_then(|rest| Some(from + rest.find(text)?));
    let (mut at, mut last) = (0, None);
    while let Some(byte) = bytes.get(at) {
        let end = match byte {
            b'*' | b'+' | b'?' => at + 1,
            b'{' if repetition(&expression[at + 1..], &mut String::new()).is_ok_and(|it| it.1) => {
                find("}", at).map_or(bytes.len(), |end| end + 1)
            }
            _ => {
                last = None;
                at = match (byte, bytes.get(at + 1)) {
                    (b'\\', Some(b'Q')) => find("\\E", at).map_or(bytes.len(), |end| end + 2),
                    (b'\\', Some(b'p' | b'P' | b'x')) if bytes.get(at + 2) == Some(&b'{') => {
                        find("}", at).map_or(bytes.len(), |end| end + 1)
                    }
                    (b'\\', Some(_)) | (b'(', Some(b'?')) => at + 2,
                    (b'[', _) => class_end(bytes, at),
                    _ => at + 1,
                };
                continue;
            }
        };
        let end = end + usize::from(bytes.get(end) == Some(&b'?'));
        if let Some(last) = last {
            return expression.get(last..end);
        }
        (last, at) = (Some(at), end);
    }
    None
}

/// The offset of the `:]` in a class name such as `[:^xdigit:]`.
fn name_end(bytes: &[u8]) -> Option<usize> {
    bytes.windows(2).take(16).position(|two| two == b":]")
}

/// The end of the class that starts at the bracket at `at`.
fn class_end(bytes: &[u8], at: usize) -> usize {
    let mut at = at + 1;
    at += usize::from(bytes.get(at) == Some(&b'^'));
    at += usize::from(bytes.get(at) == Some(&b']'));
    while let Some(byte) = bytes.get(at) {
        at += match (byte, bytes.get(at + 1)) {
            (b']', _) => return at + 1,
            (b'\\', _) => 2,
            (b'[', Some(b':')) => name_end(&bytes[at..]).map_or(1, |length| length + 2),
            _ => 1,
        };
    }
    at
}

/// Checks a pattern without the time and memory of compiling it. Returns an estimate of those, its *weight*,
/// in which a letter counts one. Only compiling reveals whether it exceeds the size limit.
///
/// # Errors
/// Those of [`compile`].
pub fn check(expression: &str) -> Result<u64, String> {
    read(expression).map(|read| read.measure.weight)
}

fn read(expression: &str) -> Result<ParsedPattern, String> {
    if expression.len() > MAX_PATTERN_BYTES {
        return Err(format!(
            "error parsing regexp: expression too large: more than {MAX_PATTERN_BYTES} bytes"
        ));
    }
    let translated = translate(expression)?;
    let measure = weight::of(&translated).map_err(|why| reason(&why, expression))?;
    match nested_repetition(expression) {
        Some(part) => Err(fault("invalid nested repetition operator", part)),
        None => Ok(ParsedPattern { translated, measure }),
    }
}

fn fault(why: &str, part: &str) -> String {
    format!("error parsing regexp: {why}: `{part}`")
}

/// Go's message for a pattern that does not compile, where it is known.
fn reason(text: &str, pattern: &str) -> String {
    let last = text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned();
    let go = match last.as_str() {
        "unclosed group" => "missing closing )",
        "unopened group" => "unexpected )",
        "unclosed character class" => "missing closing ]",
        "repetition operator missing expression" => "missing argument to repetition operator",
        "look-around, including look-ahead and look-behind, is not supported" => {
            return fault("invalid or unsupported Perl syntax", perl(pattern));
        }
        _ => return format!("error parsing regexp: {last}"),
    };
    let shown = match go {
        "missing argument to repetition operator" => {
            pattern.chars().next().map(String::from).unwrap_or_default()
        }
        "missing closing ]" => pattern[pattern.find('[').unwrap_or(0)..].to_owned(),
        _ => pattern.to_owned(),
    };
    fault(go, &shown)
}

fn perl(pattern: &str) -> &str {
    let at = pattern.find("(?").unwrap_or(0);
    let end = if pattern[at..].starts_with("(?<") { 4 } else { 3 };
    pattern.get(at..at + end).unwrap_or("(?")
}

/// Translates a pattern to the `regex` crate's syntax.
fn translate(expression: &str) -> Result<String, String> {
    let mut out = String::with_capacity(expression.len() + 16);
    let mut rest = expression;
    // Inside a class: whether it has any content yet.
    let mut class: Option<bool> = None;
    while let Some(c) = rest.chars().next() {
        let after = &rest[c.len_utf8()..];
        rest = match (c, class) {
            ('\\', _) => escape(after, class.is_some(), &mut out)?,
            ('[', None) => {
                out.push('[');
                let after = after.strip_prefix('^').inspect(|_| out.push('^')).unwrap_or(after);
                class = Some(false);
                // A leading bracket is literal.
                after
                    .strip_prefix(']')
                    .inspect(|_| {
                        out.push_str("\\]");
                        class = Some(true);
                    })
                    .unwrap_or(after)
            }
            ('[', Some(_)) => {
                let named = after.starts_with(':').then(|| name_end(after.as_bytes())).flatten();
                if let Some(end) = named {
                    out.push('[');
                    out.push_str(&after[..end + 2]);
                    &after[end + 2..]
                } else {
                    out.push_str("\\[");
                    after
                }
            }
            (']', Some(_)) => {
                out.push(']');
                class = None;
                after
            }
            ('&' | '~', Some(_)) => {
                out.push('\\');
                out.push(c);
                after
            }
            ('-', Some(_)) if after.starts_with('-') => {
                out.push_str("\\-");
                after
            }
            ('{', None) => repetition(after, &mut out)?.0,
            _ => {
                out.push(c);
                after
            }
        };
        if class == Some(false) && !out.ends_with(['[', '^']) {
            class = Some(true);
        }
    }
    Ok(out)
}

/// Translates the escape after a backslash, and returns the rest of the input.
fn escape<'a>(rest: &'a str, in_class: bool, out: &mut String) -> Result<&'a str, String> {
    let Some(c) = rest.chars().next() else {
        return Err(fault("trailing backslash at end of expression", ""));
    };
    let after = &rest[c.len_utf8()..];
    match (c, in_class) {
        ('d', true) => out.push_str("0-9"),
        ('d', false) => out.push_str("[0-9]"),
        ('D', _) => out.push_str("[^0-9]"),
        ('w', true) => out.push_str("0-9A-Za-z_"),
        ('w', false) => out.push_str("[0-9A-Za-z_]"),
        ('W', _) => out.push_str("[^0-9A-Za-z_]"),
        ('s', true) => out.push_str("\\t\\n\\f\\r "),
        ('s', false) => out.push_str("[\\t\\n\\f\\r ]"),
        ('S', _) => out.push_str("[^\\t\\n\\f\\r ]"),
        ('b' | 'B', false) => {
            out.push_str("(?-u:\\");
            out.push(c);
            out.push(')');
        }
        ('Q', false) => {
            let (quoted, after) = after.split_once("\\E").unwrap_or((after, ""));
            out.push_str(&regex::escape(quoted));
            return Ok(after);
        }
        ('0'..='7', _) => {
            // Octal: one to three digits, but not a lone digit that would be a backreference.
            let digits: String = rest.chars().take(3).take_while(|c| ('0'..='7').contains(c)).collect();
            let value = u32::from_str_radix(&digits, 8).unwrap_or_default();
            if c != '0' && digits.len() < 2 {
                return Err(fault("invalid escape sequence", &format!("\\{c}")));
            }
            out.push_str(&format!("\\x{{{value:x}}}"));
            return Ok(&rest[digits.len()..]);
        }
        ('A' | 'z' | 'a' | 'f' | 't' | 'n' | 'r' | 'v' | 'x' | 'p' | 'P', _) => {
            out.push('\\');
            out.push(c);
            // The braces of `\p{Greek}` and `\x{10FFFF}` repeat nothing.
            if after.starts_with('{') && matches!(c, 'x' | 'p' | 'P') {
                let (name, after) = after
                    .split_once('}')
                    .ok_or_else(|| fault("invalid escape sequence", &format!("\\{rest}")))?;
                out.push_str(name);
                out.push('}');
                return Ok(after);
            }
        }
        (c, _) if c.is_ascii_alphanumeric() || !c.is_ascii() => {
            return Err(fault("invalid escape sequence", &format!("\\{c}")));
        }
        (c, _) => {
            if !matches!(
                c,
                '"' | '\'' | '`' | ' ' | '/' | ',' | ';' | ':' | '!' | '@' | '%' | '=' | '_' | '<' | '>'
            ) {
                out.push('\\');
            }
            out.push(c);
        }
    }
    Ok(after)
}

/// Translates a brace, which starts a repetition or else is literal. Returns the rest of the input, and
/// whether it was a repetition.
fn repetition<'a>(rest: &'a str, out: &mut String) -> Result<(&'a str, bool), String> {
    let number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (inner, behind) =
        rest.split_at(rest.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b',').count());
    let inner = behind.starts_with('}').then_some(inner);
    let counts = inner.map(|inner| inner.split_once(',').unwrap_or((inner, inner)));
    match (inner, counts) {
        (Some(inner), Some((least, most))) if number(least) && (most.is_empty() || number(most)) => {
            let within =
                |text: &str| text.is_empty() || text.parse().is_ok_and(|n: u32| n <= MAX_REPETITIONS);
            let ordered = most.is_empty() || least.parse::<u32>().ok() <= most.parse::<u32>().ok();
            if !within(least) || !within(most) || !ordered {
                return Err(fault("invalid repeat count", &format!("{{{inner}}}")));
            }
            out.push('{');
            Ok((rest, true))
        }
        _ => {
            out.push_str("\\{");
            Ok((rest, false))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::compile;

    #[test]
    fn differences() {
        let check = |expression: &str, text: &str, expect: bool| {
            let compiled = compile(expression).unwrap_or_else(|why| panic!("{expression}: {why}"));
            assert!(super::check(expression).is_ok());
            assert_eq!(compiled.is_match(text), expect, "{expression} on {text:?}");
        };
        check(r"^\d+$", "12", true);
        check(r"^\d+$", "١٢", false);
        check(r"^[\w.]+$", "a_1.b", true);
        check(r"^[\w]+$", "é", false);
        check(r"^[[a]+$", "[a", true);
        check(r"^[a&&b]+$", "a&b", true);
        check(r"^[]a]+$", "]a", true);
        check(r"^[^]a]+$", "b", true);
        check(r"^[[:alpha:]\d-]+$", "ab1-", true);
        check(r"^[a--]$", "-", true);
        check(r"\bfoo\b", "a foo b", true);
        check(r"^\Qa.b\E$", "a.b", true);
        check(r"^\Qa.b\E$", "axb", false);
        check(r"^a{2,3}$", "aaa", true);
        check(r"^{a}$", "{a}", true);
        check(r"^a{,2}$", "a{,2}", true);
        check(r"^\x41\101$", "AA", true);
        check(r"^\/a\-b$", "/a-b", true);
        check(r"(?i)^ABC$", "abc", true);
        check(r"^(?P<n>a)$", "a", true);
        check(r"^\p{Greek}+$", "αβ", true);
        check(r"^[[:alpha:]-]+$", "a-b", true);
        check(r"^a\.b$", "a.b", true);
        check(r"^(?:a+)*?[*+]+\*+(?i:b)?\Q**\E$", "a*+***", true);
    }

    #[test]
    fn faults() {
        let check = |expression: &str, expect: &str| {
            assert_eq!(compile(expression).err().as_deref(), Some(expect), "{expression}");
            assert_eq!(super::check(expression).err().as_deref(), Some(expect), "{expression}");
        };
        check("a(b", "error parsing regexp: missing closing ): `a(b`");
        check("a)b", "error parsing regexp: unexpected ): `a)b`");
        check("a[b", "error parsing regexp: missing closing ]: `[b`");
        check("a\\", "error parsing regexp: trailing backslash at end of expression: ``");
        check("*a", "error parsing regexp: missing argument to repetition operator: `*`");
        check("a{2000}", "error parsing regexp: invalid repeat count: `{2000}`");
        check("a{3,2}", "error parsing regexp: invalid repeat count: `{3,2}`");
        check("(?=a)", "error parsing regexp: invalid or unsupported Perl syntax: `(?=`");
        check("\\y", "error parsing regexp: invalid escape sequence: `\\y`");
        check("\\1", "error parsing regexp: invalid escape sequence: `\\1`");
        check("ax++", "error parsing regexp: invalid nested repetition operator: `++`");
        check("a*?{2}", "error parsing regexp: invalid nested repetition operator: `*?{2}`");
        check(r"[\p{Nothing}]", "error parsing regexp: Unicode property not found");
        assert!(compile("(((a{1000}){1000}){1000})").is_err());
    }
}
