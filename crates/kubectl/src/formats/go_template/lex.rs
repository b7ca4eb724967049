//! Splits a Go template into text and the tokens of its `{{actions}}`.

use crate::formats::go_print;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Kind {
    Text,
    Open,
    Close,
    Space,
    /// A keyword, function name, `true`, `false` or `nil`.
    Word,
    Field,
    Variable,
    Dot,
    Number,
    /// A string or a character constant, with its quotes.
    Quoted,
    /// `(`, `)`, `|`, `:=`, `=`, or any other printable character.
    Symbol,
    /// The last token of a template that cannot be split further.
    Error(String),
    EndOfInput,
}

#[derive(Clone, Debug)]
pub(super) struct Token<'t> {
    pub kind: Kind,
    pub text: &'t str,
    pub offset: usize,
}

const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

/// The tokens, of which the last is an `Error` or `EndOfInput`.
pub(super) fn tokenize(source: &str) -> Vec<Token<'_>> {
    let mut lexer = Lexer { source, offset: 0, tokens: Vec::new() };
    let last = lexer.template().map_or_else(Kind::Error, |()| Kind::EndOfInput);
    lexer.take(last, 0);
    lexer.tokens
}

struct Lexer<'t> {
    source: &'t str,
    offset: usize,
    tokens: Vec<Token<'t>>,
}

impl<'t> Lexer<'t> {
    fn rest(&self) -> &'t str {
        &self.source[self.offset..]
    }

    fn take(&mut self, kind: Kind, length: usize) {
        self.tokens.push(Token { kind, text: &self.rest()[..length], offset: self.offset });
        self.offset += length;
    }

    fn template(&mut self) -> Result<(), String> {
        loop {
            let start = self.offset;
            let (text, action) =
                self.rest().split_once("{{").map_or((self.rest(), None), |(a, b)| (a, Some(b)));
            let trims = action
                .and_then(|action| action.strip_prefix('-'))
                .is_some_and(|rest| rest.starts_with(SPACE));
            let kept = if trims { text.trim_end_matches(SPACE) } else { text };
            if !kept.is_empty() {
                self.take(Kind::Text, kept.len());
            }
            if action.is_none() {
                return Ok(());
            }
            self.offset = start + text.len() + if trims { 4 } else { 2 };
            if let Some(comment) = self.rest().strip_prefix("/*") {
                self.offset += comment.find("*/").ok_or("unclosed comment")? + 4;
                self.offset += closing_length(self.rest()).ok_or("comment ends before closing delimiter")?;
            } else {
                self.take(Kind::Open, 0);
                self.action()?;
            }
        }
    }

    fn action(&mut self) -> Result<(), String> {
        let mut open_parentheses = 0_usize;
        loop {
            let rest = self.rest();
            if let Some(length) = closing_length(rest) {
                if open_parentheses > 0 {
                    return Err("unclosed left paren".into());
                }
                self.tokens.push(Token { kind: Kind::Close, text: "}}", offset: self.offset });
                self.offset += length;
                return Ok(());
            }
            let first = rest.chars().next().ok_or("unclosed action")?;
            let after = &rest[first.len_utf8()..];
            let (kind, length) = match first {
                _ if SPACE.contains(&first) => (Kind::Space, 1),
                ':' if after.starts_with('=') => (Kind::Symbol, 2),
                ':' => return Err("expected :=".into()),
                '"' | '\'' | '`' => (Kind::Quoted, quoted_length(after, first)?),
                '.' if !after.starts_with(|next: char| next.is_ascii_digit()) => match name_length(after)? {
                    0 => (Kind::Dot, 1),
                    length => (Kind::Field, length + 1),
                },
                '$' => (Kind::Variable, name_length(after)? + 1),
                '.' | '+' | '-' | '0'..='9' => (Kind::Number, number_length(rest)),
                _ if is_word(first) => (Kind::Word, name_length(rest)?),
                '!'..='~' => (Kind::Symbol, 1),
                _ => {
                    return Err(format!("unrecognized character in action: {}", go_print::code_point(first)));
                }
            };
            match first {
                '(' => open_parentheses += 1,
                ')' => open_parentheses = open_parentheses.checked_sub(1).ok_or("unexpected right paren")?,
                _ => {}
            }
            self.take(kind, length);
        }
    }
}

/// The length of `}}`, or of ` -}}` with the space that it trims.
fn closing_length(text: &str) -> Option<usize> {
    let trimmed = || Some(text.strip_prefix(SPACE)?.strip_prefix("-}}")?.trim_start_matches(SPACE));
    text.strip_prefix("}}").or_else(trimmed).map(|rest| text.len() - rest.len())
}

fn is_word(character: char) -> bool {
    character == '_' || character.is_alphanumeric()
}

fn name_length(text: &str) -> Result<usize, String> {
    let rest = text.trim_start_matches(is_word);
    match rest.chars().next() {
        Some(next) if !SPACE.contains(&next) && !".,|:()".contains(next) && !rest.starts_with("}}") => {
            Err(format!("bad character {}", go_print::code_point(next)))
        }
        _ => Ok(text.len() - rest.len()),
    }
}

fn number_length(text: &str) -> usize {
    let mut previous = 'e';
    let end = text.find(|character: char| {
        let is_sign = matches!(character, '+' | '-') && matches!(previous, 'e' | 'E');
        previous = character;
        !(is_sign || character == '.' || is_word(character))
    });
    end.unwrap_or(text.len())
}

/// The length of a literal with both quotes, given the text after the first.
fn quoted_length(text: &str, quote: char) -> Result<usize, String> {
    let mut escaped = false;
    for (offset, character) in text.char_indices() {
        if character == quote && !escaped {
            return Ok(offset + 2);
        } else if character == '\n' && quote != '`' {
            break;
        }
        escaped = !escaped && character == '\\' && quote != '`';
    }
    Err(match quote {
        '"' => "unterminated quoted string",
        '`' => "unterminated raw quoted string",
        _ => "unterminated character constant",
    }
    .into())
}
