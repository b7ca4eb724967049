//! A position in YAML text, and the white space between its tokens.

use std::borrow::Cow;

/// A line, from 1, and a column in characters, from 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    pub line: usize,
    pub column: usize,
}

/// What is wrong with a document, and where. It never quotes the text, which may hold a password.
#[derive(Debug)]
pub(super) struct SyntaxError {
    pub at: Position,
    pub problem: Cow<'static, str>,
}

impl Position {
    pub fn error(self, problem: impl Into<Cow<'static, str>>) -> SyntaxError {
        SyntaxError { at: self, problem: problem.into() }
    }
}

pub(super) fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t')
}

/// YAML 1.1 has three more line breaks than 1.2.
pub(super) fn is_break(c: char) -> bool {
    matches!(c, '\n' | '\r' | '\u{85}' | '\u{2028}' | '\u{2029}')
}

/// Whether the text is empty or starts with white space, so that a word before it has ended.
pub(super) fn ends_word(text: &str) -> bool {
    text.chars().next().is_none_or(|c| is_blank(c) || is_break(c))
}

#[derive(Clone, Copy)]
pub(super) struct Cursor<'t> {
    pub rest: &'t str,
    pub at: Position,
}

impl<'t> Cursor<'t> {
    pub fn new(text: &'t str) -> Self {
        Cursor { rest: text, at: Position { line: 1, column: 0 } }
    }

    pub fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    /// Takes this many bytes, none of which is a line break.
    pub fn take(&mut self, length: usize) -> &'t str {
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        self.at.column += if taken.is_ascii() { length } else { taken.chars().count() };
        taken
    }

    /// Takes the characters before the first that `stops`, or before the end of the line.
    pub fn take_until(&mut self, stops: impl Fn(char) -> bool) -> &'t str {
        self.take(self.rest.find(|c| is_break(c) || stops(c)).unwrap_or(self.rest.len()))
    }

    pub fn take_blanks(&mut self) -> &'t str {
        self.take(self.rest.bytes().take_while(|byte| matches!(byte, b' ' | b'\t')).count())
    }

    /// Takes a line break, and returns the character that stands for it in a value.
    pub fn take_break(&mut self) -> Option<char> {
        let found = self.peek().filter(|c| is_break(*c))?;
        self.rest = self.rest.strip_prefix("\r\n").unwrap_or(&self.rest[found.len_utf8()..]);
        self.at = Position { line: self.at.line + 1, column: 0 };
        Some(if found < '\u{2028}' { '\n' } else { found })
    }

    /// Takes blanks, and a comment after them. Returns whether the line has nothing else.
    pub fn take_end_of_line(&mut self) -> bool {
        self.take_blanks();
        if self.rest.starts_with('#') {
            self.take_until(|_| false);
        }
        self.peek().is_none_or(is_break)
    }

    /// Whether the line starts here with `---` or `...`.
    pub fn is_at_document_marker(&self) -> bool {
        self.at.column == 0
            && self.rest.strip_prefix("---").or_else(|| self.rest.strip_prefix("...")).is_some_and(ends_word)
    }
}
