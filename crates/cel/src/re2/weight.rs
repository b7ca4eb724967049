//! Estimates the cost of compiling a pattern from its syntax. The weights are rough, and only need to
//! separate malicious patterns from ordinary ones.

use std::collections::BTreeMap;
use std::ops::Range;

use regex_syntax::ast::{self, Ast, ClassSet, ClassSetItem, RepetitionKind, RepetitionRange};
use regex_syntax::hir::{Class, HirKind};

/// The maximum nesting of groups and classes.
pub(super) const MAX_NESTING: u32 = 200;
/// The weight of a class of all but a few characters, in UTF-8.
const WIDE: u64 = 8;
/// The approximate maximum number of ranges in a union of Unicode classes.
const RAGGED: u64 = 900;
/// Case folding visits each character of a class. This many characters weigh one.
const FOLDED: u64 = 100;

pub(super) struct Measure {
    pub weight: u64,
    /// The number of characters and classes, with all repetitions expanded.
    pub width: usize,
    /// The range of each capture group's opening, in order.
    pub groups: Vec<Range<usize>>,
}

/// Measures a pattern in the `regex` crate's syntax. Errors are that crate's messages.
pub(super) fn of(expression: &str) -> Result<Measure, String> {
    let mut parser = ast::parse::ParserBuilder::new().nest_limit(MAX_NESTING).build();
    let tree = parser.parse(expression).map_err(|why| why.to_string())?;
    let mut found = Measurer { expression, ..Measurer::default() };
    let repeated = found.weigh(&tree);
    if let Some(why) = found.named.into_values().find_map(Result::err) {
        return Err(why);
    }
    let folded = if found.ignores_case { found.characters / FOLDED } else { 0 };
    let weight = repeated.saturating_add(folded + found.ranges / WIDE);
    Ok(Measure { weight, width: width(&tree), groups: found.groups })
}

fn width(tree: &Ast) -> usize {
    let all = |parts: &[Ast]| parts.iter().map(width).fold(0, usize::saturating_add);
    match tree {
        Ast::Concat(it) => all(&it.asts),
        Ast::Alternation(it) => all(&it.asts),
        Ast::Group(it) => width(&it.ast),
        Ast::Repetition(it) => width(&it.ast).saturating_mul(times(it) as usize),
        _ => 1,
    }
}

/// How many times a repetition expands its operand.
fn times(repetition: &ast::Repetition) -> u32 {
    use RepetitionRange::{AtLeast, Bounded, Exactly};
    match repetition.op.kind {
        RepetitionKind::Range(Exactly(times) | AtLeast(times) | Bounded(_, times)) => times.max(1),
        _ => 1,
    }
}

#[derive(Default)]
struct Measurer<'a> {
    expression: &'a str,
    /// The number of ranges in each Unicode class, cached because the syntax tree does not resolve their
    /// names.
    named: BTreeMap<&'a str, Result<u64, String>>,
    /// The total ranges in Unicode classes.
    ranges: u64,
    ignores_case: bool,
    /// The total characters in all classes.
    characters: u64,
    groups: Vec<Range<usize>>,
}

impl Measurer<'_> {
    fn weigh(&mut self, tree: &Ast) -> u64 {
        let mut all = |parts: &[Ast]| parts.iter().map(|part| self.weigh(part)).fold(1, u64::saturating_add);
        match tree {
            Ast::Concat(it) => all(&it.asts),
            Ast::Alternation(it) => all(&it.asts),
            Ast::Flags(it) => self.flags(Some(&it.flags)),
            Ast::Group(it) => {
                if it.is_capturing() {
                    self.groups.push(it.span.start.offset..it.ast.span().start.offset);
                }
                self.flags(it.flags()).saturating_add(self.weigh(&it.ast))
            }
            Ast::Repetition(it) => self.weigh(&it.ast).saturating_mul(times(it).into()),
            Ast::Dot(_) => WIDE,
            Ast::ClassUnicode(it) => self.unicode(it),
            // Classes that overlap become one.
            Ast::ClassBracketed(it) => self.class(&it.kind).min(RAGGED) + WIDE * u64::from(it.negated),
            _ => 1,
        }
    }

    fn flags(&mut self, flags: Option<&ast::Flags>) -> u64 {
        self.ignores_case |=
            flags.is_some_and(|flags| flags.flag_state(ast::Flag::CaseInsensitive) == Some(true));
        1
    }

    fn unicode(&mut self, class: &ast::ClassUnicode) -> u64 {
        let text = &self.expression[class.span.start.offset..class.span.end.offset];
        let count = || match regex_syntax::parse(text).map_err(|why| why.to_string())?.kind() {
            HirKind::Class(Class::Unicode(class)) => Ok(class.ranges().len() as u64),
            _ => Ok(1),
        };
        let ranges = *self.named.entry(text).or_insert_with(count).as_ref().unwrap_or(&0);
        self.characters += u64::from(char::MAX);
        self.ranges += ranges;
        ranges.max(WIDE)
    }

    fn class(&mut self, set: &ClassSet) -> u64 {
        match set {
            ClassSet::Item(item) => self.item(item),
            ClassSet::BinaryOp(it) => self.class(&it.lhs) + self.class(&it.rhs),
        }
    }

    fn item(&mut self, item: &ClassSetItem) -> u64 {
        match item {
            ClassSetItem::Union(it) => it.items.iter().map(|item| self.item(item)).sum(),
            ClassSetItem::Unicode(it) => self.unicode(it),
            ClassSetItem::Bracketed(it) => {
                self.characters += u64::from(char::MAX);
                WIDE + self.class(&it.kind)
            }
            ClassSetItem::Ascii(it) if it.negated => {
                self.characters += u64::from(char::MAX);
                WIDE
            }
            ClassSetItem::Range(it) => {
                self.characters += u64::from(it.end.c).saturating_sub(it.start.c.into());
                if it.end.c.is_ascii() { 1 } else { WIDE }
            }
            _ => 1,
        }
    }
}
