//! Reads the text of a scalar in each of its styles: plain, quoted, literal (`|`) and folded (`>`).

use std::borrow::Cow;

use super::cursor::{Cursor, SyntaxError, ends_word, is_blank, is_break};

/// Reads a plain scalar. Further lines belong to it if they have at least this indentation. The cursor stays
/// behind its last character.
pub(super) fn plain<'t>(cursor: &mut Cursor<'t>, in_flow: bool, indent: usize) -> Cow<'t, str> {
    let mut text = Cow::Borrowed(plain_line(cursor, in_flow));
    loop {
        let mut ahead = *cursor;
        ahead.take_blanks();
        let Some(first_break) = ahead.take_break() else { return text };
        let (empty_lines, spaces) = empty_lines(&mut ahead);
        if (!in_flow && spaces < indent) || ahead.is_at_document_marker() || ahead.rest.starts_with('#') {
            return text;
        }
        let line = plain_line(&mut ahead, in_flow);
        if line.is_empty() {
            return text;
        }
        fold(text.to_mut(), first_break, &empty_lines);
        text.to_mut().push_str(line);
        *cursor = ahead;
    }
}

/// The part of a plain scalar that is on this line, without the blanks after it.
fn plain_line<'t>(cursor: &mut Cursor<'t>, in_flow: bool) -> &'t str {
    let (rest, mut length) = (cursor.rest, 0);
    for (at, c) in rest.char_indices() {
        match c {
            ' ' | '\t' => continue,
            '#' if at > length => break,
            ':' if ends_word(&rest[at + 1..]) => break,
            ',' | '[' | ']' | '{' | '}' if in_flow => break,
            _ if is_break(c) => break,
            _ => length = at + c.len_utf8(),
        }
    }
    cursor.take(length)
}

/// Skips empty lines, and the blanks that start the next. Returns their breaks, and that line's indentation.
fn empty_lines(cursor: &mut Cursor) -> (String, usize) {
    let mut breaks = String::new();
    loop {
        let spaces = cursor.take_blanks().bytes().take_while(|byte| *byte == b' ').count();
        match cursor.take_break() {
            Some(found) => breaks.push(found),
            None => return (breaks, spaces),
        }
    }
}

/// Joins two lines: by a space, or by the empty lines between them.
fn fold(text: &mut String, first_break: char, empty_lines: &str) {
    match first_break {
        '\n' if empty_lines.is_empty() => text.push(' '),
        '\n' => {}
        other => text.push(other),
    }
    text.push_str(empty_lines);
}

/// Reads a scalar in single or double quotes. Its further lines need no indentation.
pub(super) fn quoted<'t>(cursor: &mut Cursor<'t>, quote: char) -> Result<Cow<'t, str>, SyntaxError> {
    let (start, mut text) = (cursor.at, String::new());
    cursor.take(1);
    loop {
        if cursor.is_at_document_marker() {
            return Err(cursor.at.error("found unexpected document indicator"));
        }
        let part = cursor.take_until(|c| c == quote || (c == '\\' && quote == '"'));
        if let Some(first_break) = cursor.take_break() {
            text.push_str(part.trim_end_matches(is_blank));
            fold(&mut text, first_break, &empty_lines(cursor).0);
            continue;
        }
        if cursor.rest.is_empty() {
            return Err(start.error("found unexpected end of stream: this quote is not closed"));
        }
        if cursor.take(1) == "\\" {
            text.push_str(part);
            match cursor.take_break() {
                Some(_) => text.push_str(&empty_lines(cursor).0),
                None => text.push(escape(cursor)?),
            }
        } else if quote == '\'' && cursor.rest.starts_with('\'') {
            text.push_str(part);
            text.push_str(cursor.take(1));
        } else {
            return Ok(if text.is_empty() { part.into() } else { (text + part).into() });
        }
    }
}

/// Reads what follows a backslash. `\/` and surrogate pairs, which upstream refuses, are JSON's.
fn escape(cursor: &mut Cursor) -> Result<char, SyntaxError> {
    let at = cursor.at;
    let simple = match cursor.peek() {
        Some('x') => return code_point(cursor, 2),
        Some('u') => return code_point(cursor, 4),
        Some('U') => return code_point(cursor, 8),
        Some(same @ (' ' | '\t' | '"' | '\'' | '/' | '\\')) => same,
        Some('0') => '\0',
        Some('a') => '\x07',
        Some('b') => '\x08',
        Some('e') => '\x1b',
        Some('f') => '\x0c',
        Some('n') => '\n',
        Some('r') => '\r',
        Some('t') => '\t',
        Some('v') => '\x0b',
        Some('N') => '\u{85}',
        Some('_') => '\u{a0}',
        Some('L') => '\u{2028}',
        Some('P') => '\u{2029}',
        _ => return Err(at.error("found unknown escape character")),
    };
    cursor.take(1);
    Ok(simple)
}

/// Reads an escape's letter and this many hexadecimal digits.
fn code_point(cursor: &mut Cursor, digits: usize) -> Result<char, SyntaxError> {
    let at = cursor.at;
    let number = |cursor: &mut Cursor, prefix: usize| {
        let text = cursor.rest.get(prefix..prefix + digits).filter(|text| !text.starts_with('+'))?;
        let number = u32::from_str_radix(text, 16).ok()?;
        cursor.take(prefix + digits);
        Some(number)
    };
    let mut code = number(cursor, 1).ok_or_else(|| at.error("did not find expected hexdecimal number"))?;
    if (0xd800..0xdc00).contains(&code)
        && cursor.rest.starts_with("\\u")
        && let Some(low @ 0xdc00..0xe000) = number(cursor, 2)
    {
        code = 0x10000 + ((code - 0xd800) << 10) + (low - 0xdc00);
    }
    char::from_u32(code).ok_or_else(|| at.error("found invalid Unicode character escape code"))
}

/// Reads a literal or folded scalar inside a collection with this indentation. The cursor ends at the start of
/// the first line that does not belong to it.
pub(super) fn block(cursor: &mut Cursor, parent: Option<usize>) -> Result<String, SyntaxError> {
    let is_folded = cursor.take(1) == ">";
    let (chomping, step) = match *cursor.take_until(|c| !matches!(c, '+' | '-' | '1'..='9')).as_bytes() {
        [] => (None, None),
        [sign @ (b'+' | b'-')] => (Some(sign), None),
        [digit @ b'1'..=b'9'] => (None, Some(digit)),
        [sign @ (b'+' | b'-'), digit @ b'1'..=b'9'] | [digit @ b'1'..=b'9', sign @ (b'+' | b'-')] => {
            (Some(sign), Some(digit))
        }
        _ => return Err(cursor.at.error("did not find expected comment or line break")),
    };
    if !cursor.take_end_of_line() {
        return Err(cursor.at.error("did not find expected comment or line break"));
    }
    cursor.take_break();
    let indent = match step {
        Some(digit) => parent.unwrap_or(0) + usize::from(digit - b'0'),
        None => first_indentation(*cursor).max(parent.unwrap_or(0) + 1),
    };
    // The break after the last line with content, and those of the empty lines since.
    let (mut text, mut last_break, mut empty_lines) = (String::new(), None, String::new());
    let mut was_indented = false;
    loop {
        let mut ahead = *cursor;
        ahead.take(ahead.rest.bytes().take(indent).take_while(|byte| *byte == b' ').count());
        if let Some(found) = ahead.take_break() {
            empty_lines.push(found);
        } else if ahead.at.column < indent || ahead.rest.is_empty() {
            break;
        } else {
            // Lines with more indentation keep their breaks.
            let is_indented = ahead.rest.starts_with(is_blank);
            match last_break {
                Some(found) if is_folded && !was_indented && !is_indented => {
                    fold(&mut text, found, &empty_lines)
                }
                found => text.extend(found.into_iter().chain(empty_lines.chars())),
            }
            empty_lines.clear();
            text.push_str(ahead.take_until(|_| false));
            (last_break, was_indented) = (ahead.take_break(), is_indented);
        }
        *cursor = ahead;
    }
    text.extend(last_break.filter(|_| chomping != Some(b'-')));
    if chomping == Some(b'+') {
        text.push_str(&empty_lines);
    }
    Ok(text)
}

/// The deepest indentation up to the first line that has more than spaces.
fn first_indentation(mut cursor: Cursor) -> usize {
    let mut deepest = 0;
    loop {
        deepest = deepest.max(cursor.take_until(|c| c != ' ').len());
        if cursor.take_break().is_none() {
            return deepest;
        }
    }
}
