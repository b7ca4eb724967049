//! Aligns tab-separated text in columns, as Go's `text/tabwriter` does.
//!
//! A tab ends a cell. A column spans the adjacent lines that have a cell in it, so the text after a line's last
//! tab belongs to no column.

#[derive(Clone, Copy)]
pub struct Layout {
    /// The minimum width of a column, including the padding.
    pub min_width: usize,
    pub padding: usize,
}

impl Layout {
    /// `printers.GetNewTabWriter`.
    pub const TABLE: Layout = Layout { min_width: 6, padding: 3 };
    pub const DESCRIBE: Layout = Layout { min_width: 0, padding: 2 };
}

pub fn align(text: &str, layout: Layout) -> String {
    let lines: Vec<Vec<&str>> =
        text.split(['\n', '\x0c']).map(|line| line.split(['\t', '\x0b']).collect()).collect();
    let mut aligned = vec![String::new(); lines.len()];
    for column in 0..lines.iter().map(Vec::len).max().unwrap_or_default() {
        let is_cell = |line: &Vec<&str>| column + 1 < line.len();
        let mut outputs = aligned.iter_mut();
        for block in lines.chunk_by(|above, below| is_cell(above) && is_cell(below)) {
            let widths = block.iter().filter(|line| is_cell(line)).map(|line| line[column].chars().count());
            let width = widths.max().map_or(0, |widest| (widest + layout.padding).max(layout.min_width));
            for (line, output) in block.iter().zip(outputs.by_ref()) {
                if let Some(cell) = line.get(column) {
                    output.push_str(cell);
                    output.extend(std::iter::repeat_n(' ', width.saturating_sub(cell.chars().count())));
                }
            }
        }
    }
    aligned.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_span_adjacent_lines_only() {
        for (text, layout, expected) in [
            ("A\tB\nlonger\tx\n", Layout::TABLE, "A        B\nlonger   x\n"),
            ("A\tB\n", Layout::TABLE, "A     B\n"),
            ("a:\t1\nheading\nlonger:\t2\n", Layout::DESCRIBE, "a:  1\nheading\nlonger:  2\n"),
            ("é\tb\tc\naa\tlong text\n\tbb\tc", Layout::DESCRIBE, "é   b  c\naa  long text\n    bb  c"),
        ] {
            assert_eq!(align(text, layout), expected);
        }
    }
}
