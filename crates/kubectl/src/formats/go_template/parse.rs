//! The syntax tree of a Go template, and the parser that builds it.

use std::collections::HashMap;
use std::fmt;

use super::data::Data;
use super::lex::{Kind, Token, tokenize};
use super::{MAX_DEPTH, ROOT_NAME, functions};
use crate::formats::go_print;

#[derive(Clone, Debug)]
pub(super) enum Node {
    Text(String),
    Action(Pipeline),
    Block { keyword: BlockKeyword, pipeline: Pipeline, body: Vec<Node>, otherwise: Vec<Node> },
    Template { offset: usize, name: String, argument: Option<Pipeline> },
    Break,
    Continue,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum BlockKeyword {
    If,
    With,
    Range,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Pipeline {
    pub variables: Vec<String>,
    /// `=` rather than `:=`.
    pub assigns: bool,
    pub commands: Vec<Command>,
}

#[derive(Clone, Debug)]
pub(super) struct Command {
    pub offset: usize,
    pub head: Operand,
    pub arguments: Vec<Operand>,
}

/// A term followed by field names.
#[derive(Clone, Debug)]
pub(super) struct Operand {
    /// The position that Go reports in errors: that of the first field after the term, if there is one.
    pub offset: usize,
    pub term: Term,
    pub fields: Vec<String>,
}

#[derive(Clone, Debug)]
pub(super) enum Term {
    Dot,
    Nil,
    Constant { value: Data, text: String },
    Variable(String),
    Function(String),
    Parentheses(Pipeline),
}

impl fmt::Display for Operand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.term {
            Term::Dot if self.fields.is_empty() => f.write_str(".")?,
            Term::Dot => {}
            Term::Nil => f.write_str("nil")?,
            Term::Constant { text, .. } | Term::Variable(text) | Term::Function(text) => f.write_str(text)?,
            Term::Parentheses(pipeline) => write!(f, "({pipeline})")?,
        }
        self.fields.iter().try_for_each(|field| write!(f, ".{field}"))
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.head)?;
        self.arguments.iter().try_for_each(|argument| write!(f, " {argument}"))
    }
}

impl fmt::Display for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.variables.is_empty() {
            write!(f, "{} {} ", self.variables.join(", "), if self.assigns { "=" } else { ":=" })?;
        }
        f.write_str(&self.commands.iter().map(Command::to_string).collect::<Vec<_>>().join(" | "))
    }
}

/// The main template and those that it defines, by name.
pub(super) fn parse(source: &str) -> Result<HashMap<String, Vec<Node>>, String> {
    let mut parser = Parser {
        tokens: tokenize(source),
        position: 0,
        variables: vec!["$"],
        depth: 0,
        open_ranges: 0,
        templates: HashMap::new(),
    };
    let message = match parser.nodes() {
        Ok((nodes, Stop::EndOfInput)) => {
            parser.templates.entry(ROOT_NAME.into()).or_insert(nodes);
            return Ok(parser.templates);
        }
        Ok((_, Stop::End)) => "unexpected {{end}}".into(),
        Ok((_, Stop::Else)) => "unexpected {{else}}".into(),
        Err(message) => message,
    };
    let line = source[..parser.peek().offset].matches('\n').count() + 1;
    Err(format!("template: {ROOT_NAME}:{line}: {message}"))
}

const KEYWORDS: [&str; 10] =
    ["block", "break", "continue", "define", "else", "end", "if", "range", "template", "with"];

/// What ended a list of nodes. After `Else`, the rest of that action is still unread.
enum Stop {
    End,
    Else,
    EndOfInput,
}

struct Parser<'t> {
    tokens: Vec<Token<'t>>,
    position: usize,
    variables: Vec<&'t str>,
    depth: usize,
    open_ranges: usize,
    templates: HashMap<String, Vec<Node>>,
}

impl<'t> Parser<'t> {
    /// The last token repeats forever.
    fn peek(&self) -> Token<'t> {
        self.tokens[self.position.min(self.tokens.len() - 1)].clone()
    }

    fn skip_space(&mut self) -> Token<'t> {
        while self.peek().kind == Kind::Space {
            self.position += 1;
        }
        self.peek()
    }

    /// Consumes the next token of an action if it has this text.
    fn accept(&mut self, text: &str) -> bool {
        let found = self.skip_space().text == text;
        self.position += usize::from(found);
        found
    }

    fn expect_close(&mut self, context: &str) -> Result<(), String> {
        if self.accept("}}") { Ok(()) } else { Err(self.unexpected(context)) }
    }

    fn unexpected(&self, context: &str) -> String {
        let token = self.peek();
        let shown = match token.kind {
            Kind::Error(message) => return message,
            Kind::EndOfInput => "EOF".into(),
            _ if token.kind == Kind::Dot || KEYWORDS.contains(&token.text) => format!("<{}>", token.text),
            _ if token.text.len() > 10 => {
                format!("{}...", go_compat::quote(&token.text.chars().take(10).collect::<String>()))
            }
            _ => go_compat::quote(token.text),
        };
        format!("unexpected {shown} in {context}")
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T, String>) -> Result<T, String> {
        if self.depth >= MAX_DEPTH {
            return Err("max expression depth exceeded".into());
        }
        self.depth += 1;
        let result = parse(self);
        self.depth -= 1;
        result
    }

    fn nodes(&mut self) -> Result<(Vec<Node>, Stop), String> {
        let mut nodes = Vec::new();
        loop {
            let token = self.peek();
            match token.kind {
                Kind::EndOfInput => return Ok((nodes, Stop::EndOfInput)),
                Kind::Error(message) => return Err(message),
                _ => self.position += 1,
            }
            if token.kind == Kind::Text {
                nodes.push(Node::Text(token.text.into()));
                continue;
            }
            let keyword = self.skip_space().text;
            self.position += usize::from(KEYWORDS.contains(&keyword));
            match keyword {
                "end" => return self.expect_close("end").map(|()| (nodes, Stop::End)),
                "else" => return Ok((nodes, Stop::Else)),
                "if" | "with" | "range" => nodes.push(self.nested(|parser| parser.block(keyword))?),
                "break" | "continue" => {
                    let context = format!("{{{{{keyword}}}}}");
                    self.expect_close(&context)?;
                    if self.open_ranges == 0 {
                        return Err(format!("{context} outside {{{{range}}}}"));
                    }
                    nodes.push(if keyword == "break" { Node::Break } else { Node::Continue });
                }
                "define" | "template" | "block" => nodes.extend(self.nested(|parser| parser.named(keyword))?),
                _ => nodes.push(Node::Action(self.pipeline("command", "}}")?)),
            }
        }
    }

    fn nodes_until_end(&mut self) -> Result<Vec<Node>, String> {
        match self.nodes()? {
            (nodes, Stop::End) => Ok(nodes),
            (_, Stop::Else) => Err("expected end; found {{else}}".into()),
            (_, Stop::EndOfInput) => Err("unexpected EOF".into()),
        }
    }

    fn block(&mut self, word: &str) -> Result<Node, String> {
        let keyword = match word {
            "if" => BlockKeyword::If,
            "with" => BlockKeyword::With,
            _ => BlockKeyword::Range,
        };
        let is_range = keyword == BlockKeyword::Range;
        let outer_variables = self.variables.len();
        let pipeline = self.pipeline(word, "}}")?;
        self.open_ranges += usize::from(is_range);
        let (body, stop) = self.nodes()?;
        self.open_ranges -= usize::from(is_range);
        let otherwise = match stop {
            Stop::End => Vec::new(),
            Stop::EndOfInput => return Err("unexpected EOF".into()),
            Stop::Else if !is_range && self.accept(word) => vec![self.nested(|parser| parser.block(word))?],
            Stop::Else => self.expect_close("else").and_then(|()| self.nodes_until_end())?,
        };
        self.variables.truncate(outer_variables);
        Ok(Node::Block { keyword, pipeline, body, otherwise })
    }

    /// `define` has a body, `template` is a call, and `block` is both.
    fn named(&mut self, keyword: &str) -> Result<Option<Node>, String> {
        let context = format!("{keyword} clause");
        let token = self.skip_space();
        let name = (token.kind == Kind::Quoted).then(|| constant(&token)).transpose()?;
        let name = name.as_ref().and_then(Data::as_bytes).ok_or_else(|| self.unexpected(&context))?;
        let name = String::from_utf8_lossy(name).into_owned();
        self.position += 1;
        let argument = match keyword {
            "define" => self.expect_close(&context).map(|()| None)?,
            "template" if self.accept("}}") => None,
            _ => Some(self.pipeline(&context, "}}")?),
        };
        if keyword != "template" {
            let outer =
                (std::mem::replace(&mut self.variables, vec!["$"]), std::mem::take(&mut self.open_ranges));
            let body = self.nodes_until_end()?;
            (self.variables, self.open_ranges) = outer;
            self.templates.insert(name.clone(), body);
        }
        Ok((keyword != "define").then_some(Node::Template { offset: token.offset, name, argument }))
    }

    fn declarations(&mut self, context: &str) -> Result<Pipeline, String> {
        let mut pipeline = Pipeline::default();
        while self.skip_space().kind == Kind::Variable {
            let (start, name) = (self.position, self.peek().text);
            self.position += 1;
            let separator = self.skip_space().text;
            if !matches!(separator, ":=" | "=" | ",") {
                self.position = start;
                break;
            }
            self.position += 1;
            self.variables.push(name);
            pipeline.variables.push(name.into());
            pipeline.assigns = separator == "=";
            if separator != "," {
                break;
            } else if context != "range" || pipeline.variables.len() > 1 {
                return Err(format!("too many declarations in {context}"));
            }
        }
        Ok(pipeline)
    }

    fn pipeline(&mut self, context: &str, closer: &str) -> Result<Pipeline, String> {
        let mut pipeline = self.declarations(context)?;
        while !self.accept(closer) {
            let offset = self.peek().offset;
            let head = self.operand()?.ok_or_else(|| self.unexpected(context))?;
            let mut arguments = Vec::new();
            while self.peek().kind == Kind::Space {
                self.skip_space();
                arguments.extend(self.operand()?);
            }
            if !self.accept("|") && !matches!(self.peek().text, "}}" | ")") {
                return Err(self.unexpected("operand"));
            }
            let is_value =
                head.fields.is_empty() && matches!(head.term, Term::Dot | Term::Nil | Term::Constant { .. });
            if is_value && !pipeline.commands.is_empty() {
                return Err(format!(
                    "non executable command in pipeline stage {}",
                    pipeline.commands.len() + 1
                ));
            }
            pipeline.commands.push(Command { offset, head, arguments });
        }
        if pipeline.commands.is_empty() { Err(format!("missing value for {context}")) } else { Ok(pipeline) }
    }

    fn operand(&mut self) -> Result<Option<Operand>, String> {
        let token = self.peek();
        let mut operand = Operand { offset: token.offset, term: Term::Dot, fields: Vec::new() };
        self.position += 1;
        match (&token.kind, token.text) {
            (Kind::Dot, _) => {}
            (Kind::Field, text) => operand.fields.push(text[1..].into()),
            (Kind::Variable, name) if self.variables.contains(&name) => {
                operand.term = Term::Variable(name.into())
            }
            (Kind::Variable, name) => return Err(format!("undefined variable {}", go_compat::quote(name))),
            (Kind::Word, "nil") => operand.term = Term::Nil,
            (Kind::Number | Kind::Quoted, text) | (Kind::Word, text @ ("true" | "false")) => {
                operand.term = Term::Constant { value: constant(&token)?, text: text.into() };
            }
            (Kind::Word, name) if functions::arity(name).is_some() => {
                operand.term = Term::Function(name.into())
            }
            (Kind::Word, name) if !KEYWORDS.contains(&name) => {
                return Err(format!("function {} not defined", go_compat::quote(name)));
            }
            (Kind::Symbol, "(") => {
                operand.offset = self.skip_space().offset;
                operand.term =
                    Term::Parentheses(self.nested(|parser| parser.pipeline("parenthesized pipeline", ")"))?);
            }
            _ => {
                self.position -= 1;
                return Ok(None);
            }
        }
        if self.peek().kind == Kind::Field {
            if token.kind == Kind::Dot || matches!(operand.term, Term::Nil | Term::Constant { .. }) {
                return Err(format!("unexpected . after term {}", go_compat::quote(token.text)));
            }
            operand.offset = self.peek().offset;
        }
        while self.peek().kind == Kind::Field {
            operand.fields.push(self.peek().text[1..].into());
            self.position += 1;
        }
        Ok(Some(operand))
    }
}

fn constant(token: &Token) -> Result<Data, String> {
    let text = token.text;
    if token.kind != Kind::Quoted {
        let flag = text.parse::<bool>().ok().map(Data::from);
        return flag
            .or_else(|| number(text))
            .ok_or_else(|| format!("bad number syntax: {}", go_compat::quote(text)));
    }
    let inside = &text[1..text.len() - 1];
    if text.starts_with('`') {
        return Ok(Data::from(inside.replace('\r', "")));
    } else if text.starts_with('"') {
        return go_print::unescape(inside, '"').map(Data::from).ok_or_else(|| "invalid syntax".into());
    }
    let bytes = go_print::unescape(inside, '\'').unwrap_or_default();
    match String::from_utf8_lossy(&bytes).chars().collect::<Vec<_>>()[..] {
        [character] => Ok(Data::Int(u32::from(character).into())),
        _ => Err(format!("malformed character constant: {text}")),
    }
}

fn number(text: &str) -> Option<Data> {
    let plain = text.replace('_', "").to_ascii_lowercase();
    let (sign, digits) = plain.split_at(usize::from(plain.starts_with(['+', '-'])));
    let (digits, radix) = match digits.split_at_checked(2) {
        Some(("0x", rest)) => (rest, 16),
        Some(("0o", rest)) => (rest, 8),
        Some(("0b", rest)) => (rest, 2),
        _ if digits.contains(['.', 'e']) => return Some(Data::Json(plain.parse::<f64>().ok()?.into())),
        _ => (digits, if digits.starts_with('0') { 8 } else { 10 }),
    };
    i64::from_str_radix(&format!("{sign}{digits}"), radix).ok().map(Data::Int)
}
