//! What compiling an expression would take, told from its syntax. The weights are rough: they keep the hostile apart from the usual.

use std::collections::BTreeSet;

use regex_syntax::ast::{self, Ast, ClassSet, ClassSetItem, RepetitionKind, RepetitionRange};

/// Groups and classes within one another.
pub(super) const DEEPEST: u32 = 200;
/// A class of all but a few characters, in UTF-8.
const WIDE: u64 = 8;
/// A class such as `\pL`.
const UNICODE: u64 = 700;
/// Ignoring case looks at each character of a class: so many weigh one.
const FOLDED: u64 = 100;

/// The weight of an expression in the `regex` crate's syntax, or that crate's words for what is wrong with it.
pub(super) fn of(expression: &str) -> Result<u64, String> {
    let mut parser = ast::parse::ParserBuilder::new().nest_limit(DEEPEST).build();
    let tree = parser.parse(expression).map_err(|why| why.to_string())?;
    let mut found = Found::default();
    let repeated = found.weigh(&tree);
    for class in found.named.iter().map(|(start, end)| &expression[*start..*end]).collect::<BTreeSet<_>>() {
        regex_syntax::parse(class).map_err(|why| why.to_string())?;
    }
    let folded = if found.ignores_case { found.characters / FOLDED } else { 0 };
    Ok(repeated.saturating_add(folded + found.named.len() as u64 * WIDE))
}

#[derive(Default)]
struct Found {
    /// Where classes of Unicode stand, whose names the syntax does not know.
    named: Vec<(usize, usize)>,
    ignores_case: bool,
    /// In all classes.
    characters: u64,
}

impl Found {
    fn weigh(&mut self, tree: &Ast) -> u64 {
        let mut all = |parts: &[Ast]| parts.iter().map(|part| self.weigh(part)).fold(1, u64::saturating_add);
        match tree {
            Ast::Concat(it) => all(&it.asts),
            Ast::Alternation(it) => all(&it.asts),
            Ast::Flags(it) => self.flags(Some(&it.flags)),
            Ast::Group(it) => self.flags(it.flags()).saturating_add(self.weigh(&it.ast)),
            Ast::Repetition(it) => {
                use RepetitionRange::{AtLeast, Bounded, Exactly};
                let times = match it.op.kind {
                    RepetitionKind::Range(Exactly(times) | AtLeast(times) | Bounded(_, times)) => {
                        times.max(1)
                    }
                    _ => 1,
                };
                self.weigh(&it.ast).saturating_mul(times.into())
            }
            Ast::Dot(_) => WIDE,
            Ast::ClassUnicode(it) => self.unicode(it),
            // Classes that overlap become one.
            Ast::ClassBracketed(it) => self.class(&it.kind).min(2 * UNICODE) + WIDE * u64::from(it.negated),
            _ => 1,
        }
    }

    fn flags(&mut self, flags: Option<&ast::Flags>) -> u64 {
        self.ignores_case |=
            flags.is_some_and(|flags| flags.flag_state(ast::Flag::CaseInsensitive) == Some(true));
        1
    }

    fn unicode(&mut self, class: &ast::ClassUnicode) -> u64 {
        self.named.push((class.span.start.offset, class.span.end.offset));
        self.characters += u64::from(char::MAX);
        UNICODE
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
