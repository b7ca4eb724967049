//! `etcdutl completion`: shell completion scripts, generated from the clap definition.

use clap::{Command, CommandFactory};

use super::{ERROR, Failure, Flags};

pub(super) fn run(shell: &str) -> Result<(), Failure> {
    let words = words();
    let text = match shell {
        "bash" => bash(&words),
        // zsh can run bash completion scripts.
        "zsh" => format!("#compdef etcdutl\nautoload -U +X bashcompinit && bashcompinit\n{}", bash(&words)),
        "fish" => fish(&words),
        _ => {
            return Err(Failure::new(
                ERROR,
                format!("invalid argument {shell:?} for \"etcdutl completion\""),
            ));
        }
    };
    print!("{text}");
    Ok(())
}

/// Each command as it is typed after `etcdutl`, and what can follow it.
fn words() -> Vec<(String, Vec<String>)> {
    fn add(command: &Command, path: &str, all: &mut Vec<(String, Vec<String>)>) {
        let commands = command.get_subcommands().map(|command| command.get_name().to_owned());
        let flags = command.get_arguments().filter_map(|flag| Some(format!("--{}", flag.get_long()?)));
        all.push((path.to_owned(), commands.chain(flags).collect()));
        for command in command.get_subcommands() {
            add(command, format!("{path} {}", command.get_name()).trim_start(), all);
        }
    }
    let mut command = Flags::command();
    command.build();
    let mut all = Vec::new();
    add(&command, "", &mut all);
    all
}

fn bash(words: &[(String, Vec<String>)]) -> String {
    let cases: String = words
        .iter()
        .map(|(path, next)| format!("        \"{path}\") words=\"{}\" ;;\n", next.join(" ")))
        .collect();
    format!(
        "_etcdutl() {{\n    local path=\"\" word words=\"\"\n    \
         for word in \"${{COMP_WORDS[@]:1:COMP_CWORD-1}}\"; do\n        \
         [[ $word == -* ]] || path=\"${{path:+$path }}$word\"\n    done\n    \
         case \"$path\" in\n{cases}    esac\n    \
         COMPREPLY=($(compgen -W \"$words\" -- \"${{COMP_WORDS[COMP_CWORD]}}\"))\n}}\n\
         complete -o default -F _etcdutl etcdutl\n"
    )
}

fn fish(words: &[(String, Vec<String>)]) -> String {
    let line = |path: &str, word: &String| match path {
        "" => format!("complete -c etcdutl -n __fish_use_subcommand -a '{word}'\n"),
        path => {
            let last = path.rsplit(' ').next().unwrap_or(path);
            format!("complete -c etcdutl -n '__fish_seen_subcommand_from {last}' -a '{word}'\n")
        }
    };
    words.iter().flat_map(|(path, next)| next.iter().map(|word| line(path, word))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_there() {
        let words = words();
        let next = |path: &str| &words.iter().find(|(known, _)| known == path).expect("a command").1;
        assert!(next("").contains(&"snapshot".into()));
        assert!(next("snapshot").contains(&"restore".into()));
        assert!(next("snapshot restore").contains(&"--initial-cluster".into()));
        assert!(bash(&words).contains("\"snapshot restore\") words=\""));
    }
}
