//! Groups nodes by their scores. Nodes with equal scores form one *grade*. A cached node then takes two
//! bytes, and renormalizing after the highest score changes costs time per grade, not per node.

use crate::framework::scaled;

/// The maximum number of grades. Further ones are merged into the last.
pub(crate) const MAX_GRADES: usize = 1 << 15;

/// An empty slot in [`Grades::table`].
const NONE: u16 = u16::MAX;

/// A plugin whose scores are relative to the highest.
pub(crate) struct Column {
    pub weight: i64,
    pub reverse: bool,
}

pub(crate) struct Grades {
    columns: Vec<Column>,
    /// One row for each grade: the sum of the weighted scores that need no normalization, then a score for each column.
    scores: Vec<i64>,
    grades: Vec<Grade>,
    /// A hash table of the grades, by their scores. Its length is a power of two, and it is at most half
    /// full.
    table: Vec<u16>,
    /// Best first, unless `stale`.
    order: Vec<u16>,
    /// The grades before this position in `order` have no nodes.
    top: usize,
    /// The highest score of each column.
    highest: Vec<i64>,
    /// A grade was added, or a highest score may have changed.
    stale: bool,
}

#[derive(Clone, Copy, Default)]
struct Grade {
    total: i64,
    nodes: u32,
    /// The position in [`Grades::order`].
    place: u16,
}

impl Grades {
    pub fn new(columns: Vec<Column>) -> Grades {
        let highest = vec![0; columns.len()];
        let (scores, grades, order) = Default::default();
        Grades { columns, scores, grades, table: Vec::new(), order, top: 0, highest, stale: false }
    }

    /// The number of grades, including those without nodes.
    pub fn len(&self) -> usize {
        self.grades.len()
    }

    fn scores(&self, grade: u16) -> &[i64] {
        let width = self.columns.len() + 1;
        &self.scores[usize::from(grade) * width..][..width]
    }

    /// The slot in the table where the grade with these scores is, or would be inserted.
    fn find(&self, scores: &[i64]) -> usize {
        // The fractional part of the golden ratio.
        let mix = |hash: u64, score: &i64| {
            (hash.rotate_left(5) ^ *score as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        };
        let hash = scores.iter().fold(0, mix) >> 32;
        let mask = self.table.len() - 1;
        let mut at = hash as usize & mask;
        while self.table[at] != NONE && self.scores(self.table[at]) != scores {
            at = (at + 1) & mask;
        }
        at
    }

    /// Adds a node with these scores, a row as in [`Grades::scores`]. Returns its grade.
    pub fn add(&mut self, scores: &[i64]) -> u16 {
        if self.table.len() <= 2 * self.grades.len() {
            self.table = vec![NONE; (4 * self.grades.len()).next_power_of_two().max(16)];
            for grade in 0..self.grades.len() as u16 {
                let at = self.find(self.scores(grade));
                self.table[at] = grade;
            }
        }
        let at = self.find(scores);
        let mut grade = self.table[at];
        if grade == NONE {
            grade = self.grades.len().min(MAX_GRADES - 1) as u16;
            if self.grades.len() < MAX_GRADES {
                self.table[at] = grade;
                self.scores.extend(scores);
                self.grades.push(Grade::default());
                self.stale = true;
            }
        }
        let known = &mut self.grades[usize::from(grade)];
        known.nodes += 1;
        if known.nodes == 1 {
            self.top = self.top.min(known.place.into());
            self.stale |= scores[1..].iter().zip(&self.highest).any(|(score, highest)| score > highest);
        }
        grade
    }

    /// Removes one node from a grade.
    pub fn remove(&mut self, grade: u16) {
        let known = &mut self.grades[usize::from(grade)];
        known.nodes -= 1;
        if known.nodes == 0 {
            let highest = self.scores(grade)[1..].iter().zip(&self.highest);
            self.stale |= highest.into_iter().any(|(score, highest)| score == highest && *score > 0);
        }
    }

    /// The grades that have nodes, best first, equally good ones together.
    pub fn best(&mut self) -> impl Iterator<Item = impl Iterator<Item = u16>> {
        if std::mem::take(&mut self.stale) {
            self.sort();
        }
        let nodes = |grade: &u16| self.grades[usize::from(*grade)].nodes;
        while self.order.get(self.top).is_some_and(|grade| nodes(grade) == 0) {
            self.top += 1;
        }
        let total = |grade: &u16| self.grades[usize::from(*grade)].total;
        let equal = self.order[self.top..].chunk_by(move |one, other| total(one) == total(other));
        equal.map(move |grades| grades.iter().copied().filter(move |grade| nodes(grade) > 0))
    }

    fn sort(&mut self) {
        let all = 0..self.grades.len() as u16;
        self.highest =
            self.highest_of(all.clone().filter(|grade| self.grades[usize::from(*grade)].nodes > 0));
        for grade in all.clone() {
            self.grades[usize::from(grade)].total = self.total(grade, &self.highest);
        }
        self.order = all.collect();
        self.order.sort_by_key(|grade| std::cmp::Reverse(self.grades[usize::from(*grade)].total));
        for (place, grade) in self.order.iter().enumerate() {
            self.grades[usize::from(*grade)].place = place as u16;
        }
        self.top = 0;
    }

    fn highest_of(&self, grades: impl Iterator<Item = u16>) -> Vec<i64> {
        let mut highest = vec![0; self.columns.len()];
        for grade in grades {
            let scores = &self.scores(grade)[1..];
            highest.iter_mut().zip(scores).for_each(|(highest, score)| *highest = (*highest).max(*score));
        }
        highest
    }

    fn total(&self, grade: u16, highest: &[i64]) -> i64 {
        let scores = self.scores(grade);
        let relative = self.columns.iter().zip(&scores[1..]).zip(highest);
        let relative = relative
            .map(|((column, score), highest)| column.weight * scaled(*score, *highest, column.reverse));
        scores[0] + relative.sum::<i64>()
    }

    /// The weighted scores of these grades, relative to the highest among them.
    pub fn totals(&self, grades: impl Iterator<Item = u16> + Clone) -> Vec<i64> {
        let highest = self.highest_of(grades.clone());
        grades.map(|grade| self.total(grade, &highest)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the best total and the number of non-empty grades with a plain list of nodes.
    #[test]
    fn the_best_are_the_best() {
        let columns = || vec![Column { weight: 3, reverse: true }, Column { weight: 2, reverse: false }];
        let mut grades = Grades::new(columns());
        let mut random = 1u64;
        let mut next = |below: u64| {
            random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (random >> 33) % below
        };
        let mut nodes: Vec<(u16, [i64; 3])> = Vec::new();
        for step in 0..5_000 {
            if next(5) < 2 && !nodes.is_empty() {
                let (grade, _) = nodes.swap_remove(next(nodes.len() as u64) as usize);
                grades.remove(grade);
            } else {
                let relative = |next: u64| i64::try_from(next.saturating_sub(5)).unwrap();
                let scores = [next(300) as i64, relative(next(10)), relative(next(50))];
                nodes.push((grades.add(&scores), scores));
            }
            if nodes.len() > 200 || step % 1_000 == 999 {
                nodes.drain(..).for_each(|(grade, _)| grades.remove(grade));
            }
            let highest = |at: usize| nodes.iter().map(|(_, scores)| scores[at]).max().unwrap_or(0).max(0);
            let (first, second) = (highest(1), highest(2));
            let total = |(_, scores): &(u16, [i64; 3])| {
                scores[0] + 3 * scaled(scores[1], first, true) + 2 * scaled(scores[2], second, false)
            };
            let best: Vec<u16> = grades.best().flatten().collect();
            assert_eq!(
                best.len(),
                nodes.iter().map(|(grade, _)| grade).collect::<std::collections::BTreeSet<_>>().len()
            );
            let got = nodes.iter().find(|(grade, _)| Some(grade) == best.first()).map(total);
            assert_eq!(got, nodes.iter().map(total).max(), "step {step}");
        }
    }
}
