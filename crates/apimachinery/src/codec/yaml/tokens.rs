//! Cuts YAML text into tokens, by the rules of go-yaml v2, which are not those of any YAML specification:
//! `docs/decisions/0012-yaml.md`.
//!
//! Indentation becomes tokens that open and close blocks. That a node is a key shows only at the colon after it,
//! so tokens are held back while their first could still turn out to start one.

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};

use super::cursor::{Cursor, Position, SyntaxError, ends_word, is_blank};
use super::scalar_text;
use crate::codec::MAX_DEPTH;

/// What `!!` stands for.
const CORE_TAGS: &str = "tag:yaml.org,2002:";
/// YAML allows 1,024 characters from the start of a key to its colon. This also bounds the tokens held back.
const MAX_KEY_BYTES: usize = 4 * 1024;

#[derive(Debug, PartialEq)]
pub(super) enum Token<'t> {
    End,
    Directive,
    /// `---`.
    DocumentStart,
    /// `...`.
    DocumentEnd,
    BlockList,
    BlockMap,
    BlockEnd,
    FlowList,
    FlowListEnd,
    FlowMap,
    FlowMapEnd,
    Dash,
    Comma,
    Key,
    Colon,
    Alias(&'t str),
    Anchor(&'t str),
    /// One of YAML's own tags, such as `int`. Any other is `None`.
    Tag(Option<String>),
    /// `!` alone.
    EmptyTag,
    Plain(Cow<'t, str>),
    /// A quoted or literal scalar.
    Quoted(Cow<'t, str>),
    Folded(String),
}

/// A node that is a key if a colon follows on its line.
#[derive(Clone, Copy)]
struct PossibleKey {
    /// The number of tokens before its first.
    token: usize,
    at: Position,
    /// The length of the text from its start on.
    remaining: usize,
    /// It starts where only a key of the current block can.
    is_required: bool,
}

pub(super) struct Tokens<'t> {
    cursor: Cursor<'t>,
    queue: VecDeque<(Token<'t>, Position)>,
    /// The number of tokens that have left the queue.
    taken: usize,
    /// The column of each open block.
    blocks: Vec<usize>,
    /// The number of open `[` and `{`.
    flow_depth: usize,
    /// At most one for each flow depth, outermost first.
    keys: VecDeque<(usize, PossibleKey)>,
    /// Whether a key, or in a block also `-` or `?`, may start here.
    may_start_entry: bool,
    /// From `%TAG` directives.
    tag_prefixes: HashMap<&'t str, &'t str>,
}

impl<'t> Tokens<'t> {
    pub fn new(text: &'t str) -> Self {
        Tokens {
            cursor: Cursor::new(text),
            queue: VecDeque::new(),
            taken: 0,
            blocks: Vec::new(),
            flow_depth: 0,
            keys: VecDeque::new(),
            may_start_entry: true,
            tag_prefixes: HashMap::new(),
        }
    }

    /// The next token. After the text's end it is always [`Token::End`].
    pub fn peek(&mut self) -> Result<&(Token<'t>, Position), SyntaxError> {
        while self.queue.is_empty() || self.keys.front().is_some_and(|(_, key)| key.token == self.taken) {
            self.scan()?;
        }
        Ok(&self.queue[0])
    }

    pub fn next(&mut self) -> Result<(Token<'t>, Position), SyntaxError> {
        self.peek()?;
        self.taken += 1;
        Ok(self.queue.pop_front().unwrap_or((Token::End, self.cursor.at)))
    }

    /// Takes the next token if it is this one.
    pub fn take(&mut self, token: &Token) -> Result<bool, SyntaxError> {
        Ok(self.peek()?.0 == *token && self.next().is_ok())
    }

    /// Adds the next token of the text to the queue, after the ends of the blocks that it closes.
    fn scan(&mut self) -> Result<(), SyntaxError> {
        self.skip_white_space()?;
        self.forget_distant_keys()?;
        let at = self.cursor.at;
        let Some(first) = self.cursor.peek() else {
            self.end_document()?;
            self.queue.push_back((Token::End, at));
            return Ok(());
        };
        if at.column == 0 && first == '%' {
            self.end_document()?;
            return self.directive();
        }
        if self.cursor.is_at_document_marker() {
            self.end_document()?;
            let marker = if self.cursor.take(3) == "---" { Token::DocumentStart } else { Token::DocumentEnd };
            self.queue.push_back((marker, at));
            return Ok(());
        }
        self.close_blocks(at.column + 1);
        let is_alone = ends_word(&self.cursor.rest[first.len_utf8()..]);
        let in_flow = self.flow_depth > 0;
        let token = match first {
            '-' if is_alone => self.entry_indicator(Token::Dash)?,
            '?' if is_alone || in_flow => self.entry_indicator(Token::Key)?,
            ':' if is_alone || in_flow => self.colon()?,
            ',' | ']' | '}' => self.end_of_flow_entry(first)?,
            '|' | '>' if !in_flow => {
                self.take_no_key()?;
                self.may_start_entry = true;
                let text = scalar_text::block(&mut self.cursor, self.blocks.last().copied())?;
                if first == '>' { Token::Folded(text) } else { Token::Quoted(text.into()) }
            }
            '|' | '>' | '%' | '@' | '`' => {
                return Err(at.error("found character that cannot start any token"));
            }
            _ => self.start_of_node(first)?,
        };
        self.queue.push_back((token, at));
        Ok(())
    }

    fn skip_white_space(&mut self) -> Result<(), SyntaxError> {
        loop {
            let before = self.cursor;
            if !self.cursor.take_end_of_line() {
                let blanks = &before.rest[..before.rest.len() - self.cursor.rest.len()];
                if before.at.column == 0 && self.flow_depth == 0 && blanks.contains('\t') {
                    return Err(before.at.error("found a tab character that violates indentation"));
                }
                return Ok(());
            }
            if self.cursor.take_break().is_none() {
                return Ok(());
            }
            self.may_start_entry |= self.flow_depth == 0;
        }
    }

    fn start_of_node(&mut self, first: char) -> Result<Token<'t>, SyntaxError> {
        let at = self.cursor.at;
        if std::mem::take(&mut self.may_start_entry) {
            self.take_no_key()?;
            let key = PossibleKey {
                token: self.taken + self.queue.len(),
                at,
                remaining: self.cursor.rest.len(),
                is_required: self.flow_depth == 0 && self.blocks.last() == Some(&at.column),
            };
            self.keys.push_back((self.flow_depth, key));
        }
        Ok(match first {
            '[' | '{' if self.flow_depth > MAX_DEPTH => {
                return Err(at.error(format!("exceeded max depth of {MAX_DEPTH}")));
            }
            '[' | '{' => {
                self.cursor.take(1);
                (self.flow_depth, self.may_start_entry) = (self.flow_depth + 1, true);
                if first == '[' { Token::FlowList } else { Token::FlowMap }
            }
            '*' | '&' => {
                self.cursor.take(1);
                match self.cursor.take_until(|c| is_blank(c) || "?:,[]{}%@`".contains(c)) {
                    "" => return Err(at.error("did not find expected alphabetic or numeric character")),
                    name if first == '*' => Token::Alias(name),
                    name => Token::Anchor(name),
                }
            }
            '!' => self.tag()?,
            '\'' | '"' => Token::Quoted(scalar_text::quoted(&mut self.cursor, first)?),
            _ => {
                let indent = self.blocks.last().map_or(0, |column| column + 1);
                Token::Plain(scalar_text::plain(&mut self.cursor, self.flow_depth > 0, indent))
            }
        })
    }

    /// `-`, or the `?` of an explicit key.
    fn entry_indicator(&mut self, token: Token<'t>) -> Result<Token<'t>, SyntaxError> {
        match token {
            Token::Dash => self.start_entry(Token::BlockList, "block sequence entries")?,
            _ => self.start_entry(Token::BlockMap, "mapping keys")?,
        }
        self.take_no_key()?;
        self.may_start_entry = self.flow_depth == 0;
        self.cursor.take(1);
        Ok(token)
    }

    fn colon(&mut self) -> Result<Token<'t>, SyntaxError> {
        if let Some(key) = self.take_key() {
            let index = key.token - self.taken;
            self.queue.insert(index, (Token::Key, key.at));
            self.open_block(Token::BlockMap, key.at, index);
            self.may_start_entry = false;
        } else {
            self.start_entry(Token::BlockMap, "mapping values")?;
            self.may_start_entry = self.flow_depth == 0;
        }
        self.cursor.take(1);
        Ok(Token::Colon)
    }

    fn end_of_flow_entry(&mut self, first: char) -> Result<Token<'t>, SyntaxError> {
        self.take_no_key()?;
        self.cursor.take(1);
        self.may_start_entry = first == ',';
        if first == ',' {
            return Ok(Token::Comma);
        }
        self.flow_depth = self.flow_depth.saturating_sub(1);
        Ok(if first == ']' { Token::FlowListEnd } else { Token::FlowMapEnd })
    }

    fn tag(&mut self) -> Result<Token<'t>, SyntaxError> {
        let at = self.cursor.at;
        let word = self.cursor.take_until(is_blank);
        let (prefix, suffix) = match word.strip_prefix("!<").and_then(|uri| uri.strip_suffix('>')) {
            Some(uri) => ("", uri),
            None if word == "!" => return Ok(Token::EmptyTag),
            None => {
                let name =
                    word[1..].trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
                let (handle, suffix) =
                    word.split_at(name.strip_prefix('!').map_or(1, |rest| word.len() - rest.len()));
                match (self.tag_prefixes.get(handle), handle) {
                    (Some(prefix), _) => (*prefix, suffix),
                    (None, "!") => ("!", suffix),
                    (None, "!!") => (CORE_TAGS, suffix),
                    (None, _) => return Err(at.error("found undefined tag handle")),
                }
            }
        };
        if (prefix, suffix) == ("", "!") {
            return Ok(Token::EmptyTag);
        }
        // Each of YAML's own tags is short, and a long prefix must not be copied for every use.
        let tag = if prefix.len() < 128 { format!("{prefix}{suffix}") } else { String::new() };
        let tag = percent_encoding::percent_decode_str(&tag).decode_utf8_lossy();
        Ok(Token::Tag(tag.strip_prefix(CORE_TAGS).map(str::to_owned)))
    }

    fn directive(&mut self) -> Result<(), SyntaxError> {
        let at = self.cursor.at;
        let mut words = self.cursor.take_until(|_| false).split(is_blank).filter(|word| !word.is_empty());
        match (words.next(), words.next(), words.next()) {
            (Some("%TAG"), Some(handle), Some(prefix)) => drop(self.tag_prefixes.insert(handle, prefix)),
            (Some("%YAML"), Some(_), _) => {}
            _ => return Err(at.error("found unknown directive name")),
        }
        self.queue.push_back((Token::Directive, at));
        Ok(())
    }

    /// Checks that an entry of a block may start here, and opens the block if it is the first.
    fn start_entry(&mut self, block: Token<'t>, what: &str) -> Result<(), SyntaxError> {
        if self.flow_depth == 0 && !self.may_start_entry {
            return Err(self.cursor.at.error(format!("{what} are not allowed in this context")));
        }
        self.open_block(block, self.cursor.at, self.queue.len());
        Ok(())
    }

    fn open_block(&mut self, block: Token<'t>, at: Position, index: usize) {
        if self.flow_depth == 0 && self.blocks.last().is_none_or(|column| *column < at.column) {
            self.blocks.push(at.column);
            self.queue.insert(index, (block, at));
        }
    }

    /// Closes the blocks that start at this column or to its right. Indentation does not count in `[` and `{`.
    fn close_blocks(&mut self, from_column: usize) {
        while self.flow_depth == 0 && self.blocks.pop_if(|column| *column >= from_column).is_some() {
            self.queue.push_back((Token::BlockEnd, self.cursor.at));
        }
    }

    fn end_document(&mut self) -> Result<(), SyntaxError> {
        self.keys.drain(..).try_for_each(|(_, key)| key.give_up())?;
        self.close_blocks(0);
        self.may_start_entry = false;
        Ok(())
    }

    fn take_key(&mut self) -> Option<PossibleKey> {
        self.keys.pop_back_if(|(depth, _)| *depth == self.flow_depth).map(|(_, key)| key)
    }

    /// What comes now shows that the node before it is no key.
    fn take_no_key(&mut self) -> Result<(), SyntaxError> {
        self.take_key().map_or(Ok(()), PossibleKey::give_up)
    }

    fn forget_distant_keys(&mut self) -> Result<(), SyntaxError> {
        let Cursor { rest, at } = self.cursor;
        let is_distant =
            |key: &PossibleKey| key.at.line < at.line || key.remaining - rest.len() > MAX_KEY_BYTES;
        while let Some((_, key)) = self.keys.pop_front_if(|(_, key)| is_distant(key)) {
            key.give_up()?;
        }
        Ok(())
    }
}

impl PossibleKey {
    fn give_up(self) -> Result<(), SyntaxError> {
        if self.is_required { Err(self.at.error("could not find expected ':'")) } else { Ok(()) }
    }
}
