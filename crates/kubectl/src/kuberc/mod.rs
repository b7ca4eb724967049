//! The user's preferences: aliases, defaults for flags, and which credential plugins may run.

pub mod preferences;

use go_compat::quote;
use tree::Value;

use crate::cli::{self, Args, Command, CommandPath};
use crate::error::path_error;
use crate::kubeconfig::PluginPolicy;
use crate::settings::{items, text, texts};
use crate::{Error, Result, errln, error, fail, log};

#[derive(Default)]
pub struct Kuberc {
    preferences: Value,
    pub plugin_policy: PluginPolicy,
}

/// A command line whose alias has been replaced.
pub struct Expansion<'a> {
    pub words: Vec<String>,
    alias: Option<&'a Value>,
}

pub fn is_enabled() -> bool {
    !std::env::var("KUBECTL_KUBERC").is_ok_and(|value| value.eq_ignore_ascii_case("false"))
}

fn while_applying(error: Error) -> Error {
    Error::Exit { code: 1, message: format!("error occurred while applying preferences {error}") }
}

/// The value of a flag before the command is known; empty if the flag has none.
pub fn early_flag<'a>(words: &'a [String], spellings: &[&str]) -> Option<&'a str> {
    let mut words = words.iter().map(String::as_str).take_while(|word| *word != "--");
    while let Some(word) = words.next() {
        match word.split_once('=') {
            Some((name, value)) if spellings.contains(&name) => return Some(value),
            None if spellings.contains(&word) => return Some(words.next().unwrap_or_default()),
            _ => {}
        }
    }
    None
}

impl Kuberc {
    /// Reads the file that the command line or the environment names.
    pub fn load(words: &[String]) -> Result<Kuberc> {
        if words.is_empty() || !is_enabled() {
            return Ok(Kuberc::default());
        }
        let load = || {
            let flag = early_flag(words, &["--kuberc"]);
            if flag == Some("") {
                fail!("kuberc file is not found");
            }
            let preferences = read(flag.unwrap_or_default()).map_err(|why| error!("kuberc error {why}"))?;
            preferences::validate(&preferences)?;
            Ok(Kuberc { plugin_policy: preferences::plugin_policy(&preferences)?, preferences })
        };
        load().map_err(while_applying)
    }

    /// Replaces an alias with its command and arguments. A built-in command cannot be redefined.
    pub fn expand(&self, root: &'static Command, words: &[String]) -> Result<Expansion<'_>> {
        let position = cli::first_positional(&cli::find(root, &[]).0, words);
        let position = position.filter(|position| root.subcommand(&words[*position]).is_none());
        let named = |position: usize| {
            let mut aliases = items(&self.preferences, "aliases").iter();
            Some((position, aliases.find(|alias| text(alias, "name") == words[position])?))
        };
        let Some((position, alias)) = position.and_then(named) else {
            return Ok(Expansion { words: words.to_vec(), alias: None });
        };
        let (name, command) = (text(alias, "name"), text(alias, "command"));
        let Some(path) = command_named(root, command) else {
            let why =
                error!("command {} not found to set alias {}: [{command}]", quote(command), quote(name));
            return Err(while_applying(why));
        };
        let mut expanded = words[..position].to_vec();
        expanded
            .extend(path.full_name().split(' ').skip(1).chain(texts(alias, "prependArgs")).map(String::from));
        expanded.extend_from_slice(&words[position + 1..]);
        expanded.extend(texts(alias, "appendArgs").map(String::from));
        Ok(Expansion { words: expanded, alias: Some(alias) })
    }

    /// Sets the flags of the alias, or else the command's defaults, that are not on the command line.
    pub fn apply_options(
        &self,
        root: &'static Command,
        expansion: &Expansion,
        args: &mut Args,
    ) -> Result<()> {
        let mut sources: Vec<&Value> = expansion.alias.into_iter().collect();
        for defaults in items(&self.preferences, "defaults") {
            let command = text(defaults, "command");
            match command_named(root, command) {
                None => errln!("Warning: command {} not found to set kuberc override", quote(command)),
                Some(path) if path.full_name() == args.path && expansion.alias.is_none() => {
                    sources.push(defaults)
                }
                Some(_) => {}
            }
        }
        let given = args.clone();
        for source in &sources {
            let (command, alias) =
                (text(source, "command"), expansion.alias.map(|alias| text(alias, "name")));
            for option in items(source, "options").iter().filter(|option| !given.is_set(text(option, "name")))
            {
                let (flag, value) = (text(option, "name"), text(option, "default"));
                let why = match (cli::set_flag(args, flag, value), alias) {
                    (Some(Ok(())), _) => continue,
                    (None, None) => error!("invalid flag {flag} for command {command}"),
                    (None, Some(alias)) => error!("invalid alias flag {flag} in alias {alias}"),
                    (Some(Err(why)), None) => {
                        error!(
                            "could not apply override value {value} to flag {flag} in command {command} err: {why}"
                        )
                    }
                    (Some(Err(why)), Some(alias)) => {
                        error!("could not apply value {value} to flag {flag} in alias {alias} err: {why}")
                    }
                };
                return Err(while_applying(why));
            }
        }
        if !sources.is_empty() {
            let added =
                args.given().skip(given.given().count()).map(|(flag, value)| format!(" --{flag}={value}"));
            let line = || format!("kubectl {}{}", expansion.words.join(" "), added.collect::<String>());
            log::info(1, || format!("original command: {}", quote(&line())));
        }
        Ok(())
    }
}

fn command_named(root: &'static Command, name: &str) -> Option<CommandPath> {
    let words: Vec<String> = name.split_whitespace().map(String::from).collect();
    Some(cli::find(root, &words).0).filter(|path| !path.is_root())
}

/// The preferences; null if there are none. Only a file that the user has named must be usable.
fn read(flag: &str) -> Result<Value> {
    let Some(location) = preferences::locate(flag)? else { return Ok(Value::Null) };
    let path = location.path.display();
    let why = match std::fs::read(&location.path).map(|bytes| preferences::decode(&bytes)) {
        Ok(decoded) => {
            for why in &decoded.skipped {
                log::info(5, || format!("kuberc: strict decoding error for an entry in {path}: {why}"));
            }
            if !decoded.unknown_fields.is_empty() {
                let fields =
                    decoded.unknown_fields.iter().map(|field| format!("unknown field {}", quote(field)));
                let fields = fields.collect::<Vec<_>>().join(", ");
                errln!("kuberc: ignoring strict decoding error in {path}: strict decoding error: {fields}");
            }
            match decoded.preferences {
                Some(preferences) => return Ok(preferences),
                None if decoded.skipped.is_empty() => {
                    log::info(5, || format!("kuberc: no preferences found in {path}"));
                    return Ok(Value::Null);
                }
                None => error!("no valid preferences found in {path}, use --v=5 to see details"),
            }
        }
        Err(_) if !location.is_explicit && !location.path.exists() => return Ok(Value::Null),
        Err(why) => path_error("open", &location.path, &why),
    };
    if location.is_explicit {
        fail!("kuberc: {why}");
    }
    errln!("kuberc: no preferences loaded from {path}: {why}");
    Ok(Value::Null)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Flag;

    static GET: Command = Command {
        flags: &[&[Flag::string("output", "").short('o'), Flag::array("label", "")]],
        ..Command::new("get", "")
    };
    static ROOT: Command = Command {
        inherited_flags: &[Flag::string("namespace", "").short('n')],
        subcommands: &[&GET],
        ..Command::new("kubectl", "")
    };

    #[test]
    fn the_command_line_comes_before_aliases_and_defaults() {
        let file = b"
defaults: [{command: get, options: [{name: output, default: wide}]}]
aliases:
- {name: get, command: get, prependArgs: [never]}
- {name: pods, command: get, prependArgs: [po], appendArgs: [z], options: [{name: label, default: a}, {name: label, default: b}]}
";
        let kuberc = Kuberc { preferences: crate::settings::parse(file).unwrap(), ..Kuberc::default() };
        for (line, expect) in [
            ("get po", "po output=wide"),
            ("get po -oname", "po output=name"),
            ("-n pods pods web", "po web z namespace=pods label=a label=b"),
            ("pods --label c", "po z label=c"),
        ] {
            let expansion =
                kuberc.expand(&ROOT, &line.split(' ').map(String::from).collect::<Vec<_>>()).unwrap();
            let (path, rest) = cli::find(&ROOT, &expansion.words);
            let mut args = cli::parse(&path, &rest).unwrap();
            kuberc.apply_options(&ROOT, &expansion, &mut args).unwrap();
            let flags: String = args.given().map(|(flag, value)| format!(" {flag}={value}")).collect();
            assert_eq!(args.positional.join(" ") + &flags, expect);
        }
    }
}
