//! Parses the command scripts.

use anyhow::{Context, Result};

const FORMATS: [&str; 5] = ["simple", "fields", "json", "protobuf", "table"];

/// One line of the script.
#[derive(Debug, Default, Clone)]
pub struct Step {
    pub words: Vec<String>,
    pub input: String,
    /// For a command that never exits: interrupt it after this many lines.
    pub lines: Option<usize>,
}

/// `* get a` is five commands, one per format; `~2 watch a` is interrupted after two lines; `> text` is an
/// input line for the command above; `#` starts a comment.
pub fn read(script: &str) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    let mut group = 0;
    for line in script.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        if let Some(input) = line.strip_prefix('>') {
            let input = input.strip_prefix(' ').unwrap_or(input);
            let from = steps.len() - group;
            steps[from..].iter_mut().for_each(|step| step.input += &format!("{input}\n"));
            continue;
        }
        let (lines, rest) = match line.strip_prefix('~').and_then(|rest| rest.split_once(' ')) {
            Some((count, rest)) => (Some(count.parse().with_context(|| line.to_owned())?), rest),
            None => (None, line),
        };
        let words = |text: &str| split(text);
        match rest.strip_prefix("* ") {
            Some(rest) => {
                group = FORMATS.len();
                steps.extend(FORMATS.map(|format| Step {
                    words: [vec!["-w".to_owned(), format.to_owned()], words(rest)].concat(),
                    lines,
                    ..Step::default()
                }));
            }
            None => {
                group = 1;
                steps.push(Step { words: words(rest), lines, ..Step::default() });
            }
        }
    }
    Ok(steps)
}

/// Splits at spaces, except within `'…'`.
fn split(text: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quoted = false;
    let mut any = false;
    for c in text.chars() {
        match c {
            '\'' => {
                quoted = !quoted;
                any = true;
            }
            ' ' if !quoted => {
                if any {
                    words.push(String::new());
                }
                any = false;
            }
            c => {
                any = true;
                if let Some(word) = words.last_mut() {
                    word.push(c);
                }
            }
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_can_be_read() {
        let steps = read("# a\n* get 'a b'\n~2 watch a\ntxn\n> x\n>\n").unwrap();
        assert_eq!(steps.len(), 7);
        assert_eq!(steps[2].words, ["-w", "json", "get", "a b"]);
        assert_eq!((steps[5].lines, steps[6].input.as_str()), (Some(2), "x\n\n"));
        assert!(read(include_str!("script.txt")).unwrap().len() > 100);
        assert!(read(include_str!("v2.txt")).unwrap().len() > 100);
    }
}
