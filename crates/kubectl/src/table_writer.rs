//! Writes long or growing tables: upstream's tabwriter with `RememberWidths`.
//!
//! Unlike [`tabwriter::align`](crate::tabwriter::align), this keeps nothing but the text, and a column never
//! gets narrower than it was at an earlier flush, so the rows of a watch stay aligned.

use crate::output;
use crate::tabwriter::Layout;

#[derive(Default)]
pub struct TableWriter {
    pending: String,
    widths: Vec<usize>,
}

impl TableWriter {
    /// Adds text in which a tab ends a cell.
    pub fn write(&mut self, text: &str) {
        self.pending.push_str(text);
    }

    pub fn write_line(&mut self, line: &str) {
        self.pending.extend([line, "\n"]);
    }

    /// Aligns the text so far, and writes it to standard output.
    pub fn flush(&mut self) {
        self.drain(|line| output::write(line.as_bytes()));
    }

    fn drain(&mut self, mut emit: impl FnMut(&str)) {
        let pending = std::mem::take(&mut self.pending);
        let lines: Vec<&str> = pending.split_inclusive('\n').collect();
        let mut aligned = String::new();
        // A line without cells ends a block, which later rows cannot widen.
        for block in lines.split_inclusive(|line| !line.contains('\t')) {
            block.iter().for_each(|line| self.widen_for(line));
            for line in block {
                let (cells, last) = split_cells(line);
                aligned.clear();
                for (cell, width) in cells.zip(&self.widths) {
                    aligned.push_str(cell);
                    aligned.extend(std::iter::repeat_n(' ', width - cell.chars().count()));
                }
                aligned.push_str(last);
                emit(&aligned);
            }
        }
    }

    fn widen_for(&mut self, line: &str) {
        for (column, cell) in split_cells(line).0.enumerate() {
            if column == self.widths.len() {
                self.widths.push(Layout::TABLE.min_width);
            }
            self.widths[column] = self.widths[column].max(cell.chars().count() + Layout::TABLE.padding);
        }
    }
}

/// The cells, and the text after the last tab.
fn split_cells(line: &str) -> (impl Iterator<Item = &str>, &str) {
    let mut cells = line.split('\t');
    let last = cells.next_back().unwrap_or_default();
    (cells, last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn widths_are_remembered_between_flushes() {
        let mut writer = TableWriter::default();
        for (text, expected) in [
            ("NAME\tA\nlonger\t1\n", "NAME     A\nlonger   1\n"),
            ("x\t2\nplain\nthe longest\t3", "x        2\nplain\nthe longest   3"),
            ("y\t4\n", "y             4\n"),
        ] {
            let mut aligned = String::new();
            writer.write(text);
            writer.drain(|line| aligned.push_str(line));
            assert_eq!(aligned, expected);
        }
    }
}
