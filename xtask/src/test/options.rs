//! The command line of `cargo xtask test`.

use anyhow::{Context, Result};

use super::nextest::UserArgs;
use super::parts::{PARTS, Part};

const USAGE: &str = "\
cargo xtask test                           what CI runs: the checks, the build and the short tests
cargo xtask test [FILTER] [FLAG...]        some of the short tests; filters and flags are nextest's
cargo xtask test --full                    what CI runs, and then every part
cargo xtask test --full PART... [FLAG...]  these parts alone; -E FILTER selects among their tests
cargo xtask test --vm --help               single steps in a virtual machine
cargo xtask test --arch arm64              the unit tests, cross-compiled and emulated
";

pub fn help() -> String {
    let parts = PARTS.iter().map(|part| format!("  {:<16} {}\n", part.name, part.what));
    format!("{USAGE}\nParts:\n{}", String::from_iter(parts))
}

pub struct Options {
    pub runs_short_tests: bool,
    pub parts: Vec<&'static Part>,
    pub nextest: UserArgs,
}

impl Options {
    pub fn parse(args: &[String]) -> Result<Options> {
        let mut options = Options { runs_short_tests: true, parts: Vec::new(), nextest: UserArgs::default() };
        let mut args = args.iter().peekable();
        while let Some(arg) = args.next() {
            if arg == "--full" {
                while let Some(name) = args.next_if(|word| !word.starts_with('-')) {
                    let part = PARTS.iter().find(|part| part.name == name);
                    options.parts.push(part.with_context(|| format!("{name} is not a part\n\n{}", help()))?);
                }
                options.runs_short_tests = options.parts.is_empty();
                if options.parts.is_empty() {
                    options.parts.extend(PARTS);
                }
            } else if arg == "-E" || arg == "--filterset" {
                options
                    .nextest
                    .filters
                    .push(args.next().with_context(|| format!("{arg} needs a filter"))?.clone());
            } else {
                options.nextest.others.push(arg.clone());
            }
        }
        anyhow::ensure!(
            options.parts.is_empty() || !options.runs_short_tests || options.nextest.is_empty(),
            "name the part whose tests you want\n\n{}",
            help()
        );
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        Options::parse(&Vec::from_iter(line.split_whitespace().map(str::to_owned)))
    }

    #[test]
    fn full_alone_runs_everything_and_a_named_part_runs_alone() {
        for (line, runs_short_tests, parts) in [
            ("", true, 0),
            ("watch", true, 0),
            ("--full", true, PARTS.len()),
            ("--full life firefox", false, 2),
        ] {
            let options = parse(line).unwrap();
            assert_eq!((options.runs_short_tests, options.parts.len()), (runs_short_tests, parts), "{line}");
        }
    }

    #[test]
    fn other_words_go_to_nextest() {
        let options = parse("--full life -E test(a) --success-output immediate").unwrap();
        assert_eq!(options.nextest.filters, ["test(a)"]);
        assert_eq!(options.nextest.others, ["--success-output", "immediate"]);
    }

    #[test]
    fn a_wrong_line_is_refused_with_the_parts() {
        for (line, message) in [("--full browser", "browser is not a part"), ("--full -E a", "name the part")]
        {
            let error = parse(line).err().unwrap().to_string();
            assert!(error.contains(message) && error.contains("  browsers "), "{error}");
        }
        assert!(parse("-E").err().unwrap().to_string().contains("needs a filter"));
    }
}
