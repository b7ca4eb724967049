//! Bounds how far a search can read past its match while looking for a better one. The next search reads that
//! input again.
//!
//! A loop that can end the pattern extends the match with each iteration. Only a loop that must be followed
//! by something can overrun, as `.*` does in `.*[^A-Z]|[A-Z]`, and only over its own characters. Every other
//! character uses up one position of the pattern.

use regex_syntax::hir::{Class, Hir, HirKind};

/// Stands for all that is not ASCII.
const OTHER: usize = 128;
/// The maximum size of a character in bytes.
const CHARACTER: usize = 4;

/// The bytes over which a search can overrun without bound.
pub(super) struct Overrun([bool; OTHER + 1]);

impl Overrun {
    /// Analyses a pattern in the `regex` crate's syntax.
    pub fn of(expression: &str) -> Overrun {
        let Ok(tree) = regex_syntax::parse(expression) else { return Overrun([true; OTHER + 1]) };
        let mut ahead = Overrun([false; OTHER + 1]);
        ahead.mark(&tree, true, false);
        ahead
    }

    /// `last` means that nothing must follow this part; `vain` that it is inside a loop that something must
    /// follow.
    fn mark(&mut self, tree: &Hir, mut last: bool, vain: bool) {
        match tree.kind() {
            HirKind::Literal(literal) if vain => {
                for &byte in literal.0.iter() {
                    self.add(usize::from(byte), usize::from(byte));
                }
            }
            HirKind::Class(Class::Unicode(class)) if vain => {
                for range in class.ranges() {
                    self.add(range.start() as usize, range.end() as usize);
                }
            }
            HirKind::Class(Class::Bytes(class)) if vain => {
                for range in class.ranges() {
                    self.add(usize::from(range.start()), usize::from(range.end()));
                }
            }
            HirKind::Repetition(it) => {
                self.mark(&it.sub, last && it.min <= 1, vain || (it.max.is_none() && !last));
            }
            HirKind::Concat(parts) => {
                for part in parts.iter().rev() {
                    self.mark(part, last, vain);
                    let known = part.properties();
                    last &= known.minimum_len() == Some(0) && known.look_set().is_empty();
                }
            }
            other => {
                for part in other.subs() {
                    self.mark(part, last, vain);
                }
            }
        }
    }

    fn add(&mut self, first: usize, last: usize) {
        self.0[first.min(OTHER)..=last.min(OTHER)].fill(true);
    }

    /// The maximum overrun in bytes in this text, for a pattern of this width.
    pub fn most(&self, text: &str, width: usize) -> usize {
        let runs = text.as_bytes().split(|byte| !self.0[usize::from(*byte).min(OTHER)]);
        let longest = runs.map(<[u8]>::len).max().unwrap_or(0);
        (longest + CHARACTER).saturating_mul(width.saturating_add(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loops_that_need_more_go_on_in_vain() {
        for (expression, run) in [
            ("[a-z]+", 0),
            ("[a-z]+ *", 0),
            ("a{2,}|b{1,9}c", 0),
            ("a+b", 3),
            ("(?i)A+$", 3),
            ("(?:a+){2}", 3),
            ("(?:a*b)+", 3),
            ("(?:[ab] ?)*c", 7),
            ("é+x", 2),
            (".*[^A-Z]|[A-Z]", 9),
        ] {
            assert_eq!(Overrun::of(expression).most("aaa bb é", 0), run + CHARACTER, "{expression}");
        }
    }
}
