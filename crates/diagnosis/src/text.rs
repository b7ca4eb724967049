//! Wording, and making the cluster's text safe for a terminal and a shell.

use go_compat::shell_quote;

/// The most names in one enumeration.
const MAX_NAMES: usize = 5;

/// Control characters, and those that reorder, break or hide text.
fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// One line of at most `limit` characters. Colours are dropped, and what else is unprintable is escaped.
pub fn printable(text: &str, limit: usize) -> String {
    let (mut line, mut rest, mut length) = (String::new(), text.trim_end(), 0);
    while let Some(c) = rest.chars().next() {
        let parameters = rest.strip_prefix("\x1b[").unwrap_or_default();
        if let Some(after) =
            parameters.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').strip_prefix('m')
        {
            rest = after;
            continue;
        }
        if length == limit {
            line.push('…');
            break;
        }
        match c {
            '\n' | '\t' => line.push(' '),
            _ if is_unprintable(c) => line.extend(c.escape_default()),
            _ => line.push(c),
        }
        (rest, length) = (&rest[c.len_utf8()..], length + 1);
    }
    line
}

/// A kubectl command. Each `{}` in the template takes the next argument, and stays within its word. `None` if an
/// argument is unprintable, or would be taken for a flag.
pub fn kubectl(namespace: &str, template: &str, arguments: &[&str]) -> Option<String> {
    let mut words = vec!["kubectl".to_owned()];
    if !namespace.is_empty() {
        words.extend(["-n".to_owned(), shell_quote(namespace)]);
    }
    let mut arguments = arguments.iter();
    for pattern in template.split(' ') {
        let mut parts = pattern.split("{}");
        let mut word = parts.next()?.to_owned();
        for part in parts {
            word.extend([*arguments.next()?, part]);
        }
        if word.starts_with('-') && !pattern.starts_with('-') {
            return None;
        }
        words.push(shell_quote(&word));
    }
    Some(words.join(" ")).filter(|command| !command.contains(is_unprintable))
}

/// A command for a node's shell. Each `{}` in the template is a word of its own, and takes the next argument. `None`
/// as for [`kubectl`].
pub fn shell(template: &str, arguments: &[&str]) -> Option<String> {
    let mut parts = template.splitn(arguments.len() + 1, "{}");
    let mut command = parts.next()?.to_owned();
    for (argument, part) in arguments.iter().zip(parts) {
        if argument.starts_with('-') {
            return None;
        }
        command.extend([&shell_quote(argument), part]);
    }
    Some(command).filter(|command| !command.contains(is_unprintable))
}

/// `1 pod`, `2 pods`.
pub fn count(number: impl TryInto<i64>, noun: &str) -> String {
    let number = number.try_into().unwrap_or(i64::MAX);
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// `a, b, c, d, e and 2 more`, or `none`.
pub fn some_of<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    let names: Vec<T> = names.into_iter().collect();
    first_of(names.len(), names)
}

/// As [`some_of`], without visiting more of the `total` names than it shows.
pub fn first_of<T: AsRef<str>>(total: usize, names: impl IntoIterator<Item = T>) -> String {
    let first: Vec<T> = names.into_iter().take(MAX_NAMES).collect();
    let shown: Vec<&str> = first.iter().map(AsRef::as_ref).collect();
    match total - shown.len() {
        _ if shown.is_empty() => "none".to_owned(),
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// The text after `start`, up to `end` or else to its own end.
pub fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    text.split_once(start)?.1.split(end).next()
}

/// A size of about three digits, such as `1.5Gi`.
pub fn bytes(size: i64) -> String {
    let power = (size.max(1).ilog2() / 10).min(4);
    let scaled = size.max(0) as f64 / f64::from(1024).powi(power.cast_signed());
    let rounded = if scaled < 100.0 { (scaled * 10.0).round() / 10.0 } else { scaled.round() };
    format!("{rounded}{}", ["", "Ki", "Mi", "Gi", "Ti"][power as usize])
}

/// An age, such as `5m`.
pub fn duration(seconds: i64) -> String {
    if seconds == i64::MAX {
        "some time".to_owned()
    } else {
        apimachinery::time::human_duration(seconds.max(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_control_a_terminal() {
        for (text, expect) in [
            ("\x1b[1;31mred\x1b[0m", "red"),
            ("a\x1b[2Jb", "a\\u{1b}[2Jb"),
            ("\x1b]0;title\x07", "\\u{1b}]0;title\\u{7}"),
            ("a\nb\rc\u{9b}\n", "a b\\rc\\u{9b}"),
            ("a\u{202e}é", "a\\u{202e}é"),
            ("ééééééééééééé", "éééééééééééé…"),
        ] {
            assert_eq!(printable(text, 12), expect);
        }
    }

    #[test]
    fn an_argument_stays_one_word() {
        for (argument, expect) in [
            ("web", Some("kubectl -n a get web --x=web")),
            ("a b;$(c)", Some("kubectl -n a get 'a b;$(c)' '--x=a b;$(c)'")),
            ("it's {}", Some(r"kubectl -n a get 'it'\''s {}' '--x=it'\''s {}'")),
            ("--server=x", None),
            ("a\nb", None),
        ] {
            assert_eq!(kubectl("a", "get {} --x={}", &[argument, argument]).as_deref(), expect);
        }
        assert_eq!(shell("a {} && b {}", &["/x;{}", "y"]).as_deref(), Some("a '/x;{}' && b y"));
        assert_eq!([shell("a {}", &["-rf"]), shell("a {}", &["x\ny"])], [None, None]);
    }
}
