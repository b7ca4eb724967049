//! Finds the command in a command line, and parses its flags.

use go_compat::{flags, parse_bool, quote};

use super::{Args, Command, CommandPath, Flag, FlagKind};
use crate::{Result, errln, error};

/// Returns the command that the words name, and the other words. Flags may come before the command's name.
pub fn find(root: &'static Command, words: &[String]) -> (CommandPath, Vec<String>) {
    let (mut path, mut words) = (CommandPath(vec![root]), words.to_vec());
    while let Some(position) = first_positional(&path, &words)
        && let Some(command) = path.subcommand(&words[position])
    {
        words.remove(position);
        path.0.push(command);
    }
    (path, words)
}

/// As in cobra, a flag that is unknown at this level is assumed to take the next word.
pub fn first_positional(path: &CommandPath, words: &[String]) -> Option<usize> {
    let mut remaining = words.iter().enumerate();
    while let Some((position, word)) = remaining.next() {
        let flag = match word.as_bytes() {
            b"--" => return None,
            [b'-', ..] if word.contains('=') => continue,
            [b'-', b'-', ..] => path.all_flags().find(|flag| flag.name == &word[2..]),
            [b'-', short] => path.all_flags().find(|flag| flag.short == Some(char::from(*short))),
            [b'-', ..] | [] => continue,
            _ => return Some(position),
        };
        if flag.is_none_or(|flag| flag.implicit.is_none()) {
            remaining.next();
        }
    }
    None
}

/// Parses the words that [`find`] returned.
pub fn parse(path: &CommandPath, words: &[String]) -> Result<Args> {
    let mut args = Args {
        path: path.full_name(),
        flags: path.all_flags().collect(),
        first_global: path.own_flags().count(),
        ..Args::default()
    };
    match read_words(&mut args, words) {
        Ok(()) => Ok(args),
        Err(message) => Err(match path.flag_error {
            Some(report) => report(&args, &message),
            None => error!("{message}\nSee '{} --help' for usage.", args.path),
        }),
    }
}

fn read_words(args: &mut Args, words: &[String]) -> Result<(), String> {
    let mut words = words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        if word == "--" {
            args.dash_at = Some(args.positional.len());
            args.positional.extend(words.by_ref().map(str::to_owned));
        } else if word.starts_with('-') && word != "-" {
            for (position, value) in
                flags::read_pflag(word, &mut words, &args.flags).map_err(|error| error.to_string())?
            {
                set(args, position, value)?;
            }
        } else {
            args.positional.push(word.to_owned());
        }
    }
    Ok(())
}

impl flags::Flag for Flag {
    fn has_name(&self, name: &str) -> bool {
        name.chars().map(|c| if c == '_' { '-' } else { c }).eq(self.name.chars())
    }

    fn short(&self) -> Option<char> {
        self.short
    }

    fn implicit(&self) -> Option<&'static str> {
        self.implicit
    }
}

/// Sets a flag as if it were on the command line; `None` if the command has no such flag.
pub fn set_flag(args: &mut Args, name: &str, value: &str) -> Option<Result<(), String>> {
    let position = args.flags.iter().position(|flag| flag.name == name)?;
    Some(set(args, position, value))
}

fn set(args: &mut Args, position: usize, value: &str) -> Result<(), String> {
    let flag = args.flags[position];
    if let Err(why) = check(flag, value) {
        let short = flag.short.map(|short| format!("-{short}, ")).unwrap_or_default();
        return Err(format!("invalid argument {} for \"{short}--{}\" flag: {why}", quote(value), flag.name));
    }
    if let Some(why) = flag.unsupported.filter(|_| value != flag.default) {
        return Err(format!("--{} is not supported: {why}", flag.name));
    }
    if let Some(advice) = flag.deprecated {
        errln!("Flag --{} has been deprecated, {advice}", flag.name);
    }
    args.values.push((position, value.to_owned()));
    Ok(())
}

fn check(flag: &Flag, value: &str) -> Result<(), String> {
    match flag.kind {
        FlagKind::Bool if parse_bool(value).is_none() => {
            Err(format!("strconv.ParseBool: parsing {}: invalid syntax", quote(value)))
        }
        FlagKind::Int => parse_int(value)
            .map(drop)
            .map_err(|why| format!("strconv.ParseInt: parsing {}: {why}", quote(value))),
        FlagKind::Duration => go_compat::parse_duration(value).map(drop).map_err(|error| error.to_string()),
        FlagKind::List if parse_csv(value).is_none() => {
            Err("a value with a quotation mark must be quoted as in CSV".to_owned())
        }
        _ => Ok(()),
    }
}

/// Go's `strconv.ParseInt` with base 0.
pub(super) fn parse_int(text: &str) -> Result<i64, &'static str> {
    let (sign, unsigned) = text.split_at(usize::from(text.starts_with(['-', '+'])));
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        _ => (10, unsigned),
    };
    i64::from_str_radix(&format!("{sign}{digits}"), radix).map_err(|error| match error.kind() {
        std::num::IntErrorKind::PosOverflow | std::num::IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    })
}

/// The fields of one line of CSV; `None` if its quoting is invalid.
pub fn parse_csv(mut line: &str) -> Option<Vec<String>> {
    let mut fields = Vec::new();
    while !line.is_empty() || !fields.is_empty() {
        let mut field = String::new();
        if line.starts_with('"') {
            while let Some(quoted) = line.strip_prefix('"') {
                let (text, rest) = quoted.split_once('"')?;
                field.push_str(text);
                field.extend(rest.starts_with('"').then_some('"'));
                line = rest;
            }
        } else {
            let (text, rest) = line.split_at(line.find([',', '"']).unwrap_or(line.len()));
            field.push_str(text);
            line = rest;
        }
        fields.push(field);
        if line.is_empty() {
            break;
        }
        line = line.strip_prefix(',')?;
    }
    Some(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    static RUN: Command = Command {
        flags: &[&[
            Flag::bool("stdin", "").short('i'),
            Flag::bool("tty", "").short('t'),
            Flag::string("output", "").short('o'),
            Flag::string("dry-run", "").implicit("client"),
            Flag::string("user", ""),
            Flag::int("port", ""),
            Flag::string("profile", "").default("none").unsupported("no profiler"),
        ]],
        ..Command::new("run", "")
    };
    static ROOT: Command = Command {
        subcommands: &[&RUN],
        inherited_flags: &[Flag::string("namespace", "").short('n'), Flag::string("user", "")],
        ..Command::new("kubectl", "")
    };

    fn parsed(line: &str) -> Result<Args> {
        let (path, words) = find(&ROOT, &line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        parse(&path, &words)
    }

    #[test]
    fn flags_are_read_as_pflag_reads_them() {
        for (line, expected) in [
            ("run -it a", "stdin=true tty=true [a]"),
            ("-n dev -o yaml run a", "namespace=dev output=yaml [a]"),
            ("run -toyaml -n=run", "tty=true output=yaml namespace=run []"),
            ("run --dry_run a --tty=false", "dry-run=client tty=false [a]"),
            ("run -o -i - -- -t", "output=-i [-, -t]"),
            ("run --profile=none", "profile=none []"),
        ] {
            let args = parsed(line).unwrap();
            let flags: String = args.given().map(|(name, value)| format!("{name}={value} ")).collect();
            assert_eq!(format!("{flags}[{}]", args.positional.join(", ")), expected, "{line}");
        }
    }

    #[test]
    fn errors_are_pflags() {
        for (line, expected) in [
            ("run --nope=1", "unknown flag: --nope"),
            ("run -iz", "unknown shorthand flag: 'z' in -z"),
            ("run -o", "flag needs an argument: 'o' in -o"),
            (
                "run --port 08",
                r#"invalid argument "08" for "--port" flag: strconv.ParseInt: parsing "08": invalid syntax"#,
            ),
            ("run --profile cpu", "--profile is not supported: no profiler"),
        ] {
            let error = parsed(line).err().unwrap().to_string();
            assert_eq!(error, format!("{expected}\nSee 'kubectl run --help' for usage."));
        }
    }

    #[test]
    fn a_commands_flag_hides_the_global_one() {
        let args = parsed("run --user a -n dev").unwrap();
        assert_eq!((args.string("user"), args.globals().string("user")), ("a", ""));
        assert_eq!(args.globals().string("namespace"), "dev");
    }

    #[test]
    fn lists_are_csv() {
        assert_eq!(parse_csv(r#"a,"b,""c""",,"#).unwrap(), ["a", "b,\"c\"", "", ""]);
        assert_eq!(parse_csv(""), Some(Vec::new()));
        assert_eq!(parse_csv(r#"a"b"#), None);
    }
}
