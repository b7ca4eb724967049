//! `etcdctl completion`: shell completion scripts.

use super::tree::{Command, ROOT};
use super::{Call, Exit, output};

pub(super) async fn completion(call: &Call) -> Result<(), Exit> {
    call.exactly::<1>("accepts 1 arg(s): bash, zsh or fish")?;
    let text = match call.word(0).as_str() {
        "bash" => bash(),
        "zsh" => format!("#compdef etcdctl\nautoload -U +X bashcompinit && bashcompinit\n{}", bash()),
        "fish" => fish(),
        shell => {
            return Err(Exit::arguments(format!("invalid argument {shell:?} for \"etcdctl completion\"")));
        }
    };
    output::print(text);
    Ok(())
}

/// Each command by its path (`lease grant`), with the words that may follow.
fn words(
    command: &'static Command,
    path: &str,
    above: &[&'static str],
    all: &mut Vec<(String, Vec<String>)>,
) {
    let shared: Vec<_> = above.iter().copied().chain(command.shared.iter().map(|flag| flag.name)).collect();
    let flags = shared.iter().copied().chain(command.flags.iter().map(|flag| flag.name));
    let below = command.commands.iter().map(|below| below.name.to_owned());
    all.push((path.to_owned(), below.chain(flags.map(|flag| format!("--{flag}"))).collect()));
    for below in command.commands {
        words(below, format!("{path} {}", below.name).trim_start(), &shared, all);
    }
}

fn bash() -> String {
    let mut all = Vec::new();
    words(&ROOT, "", &[], &mut all);
    let cases: String = all
        .iter()
        .map(|(path, words)| format!("    \"{path}\") words=\"{}\" ;;\n", words.join(" ")))
        .collect();
    format!(
        "_etcdctl() {{\n  local path=\"\" words=\"\" word\n  for word in \"${{COMP_WORDS[@]:1:COMP_CWORD-1}}\"; do\n    \
         case \"$word\" in -*) ;; *) path=\"${{path:+$path }}$word\" ;; esac\n  done\n  case \"$path\" in\n{cases}  \
         esac\n  COMPREPLY=($(compgen -W \"$words\" -- \"${{COMP_WORDS[COMP_CWORD]}}\"))\n}}\n\
         complete -o default -F _etcdctl etcdctl\n"
    )
}

fn fish() -> String {
    let mut out = String::new();
    let text = |about: &str| about.replace('\'', "\\'");
    for command in ROOT.commands {
        let (name, about) = (command.name, text(command.about));
        out += &format!("complete -c etcdctl -f -n __fish_use_subcommand -a {name} -d '{about}'\n");
        let seen = format!("complete -c etcdctl -n '__fish_seen_subcommand_from {name}'");
        for below in command.commands {
            out += &format!("{seen} -f -a {} -d '{}'\n", below.name, text(below.about));
        }
        for flag in command.flags.iter().chain(command.shared) {
            out += &format!("{seen} -l {} -d '{}'\n", flag.name, text(flag.usage));
        }
    }
    for flag in ROOT.shared {
        out += &format!("complete -c etcdctl -l {} -d '{}'\n", flag.name, text(flag.usage));
    }
    out
}
