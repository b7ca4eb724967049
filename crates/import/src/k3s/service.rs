//! Reads the command line and the environment of k3s from its systemd unit or its OpenRC script.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use ordered::StableSort;
use settings::data_dir::kept::entries;

use crate::host::{Variables, read_variables};

/// In the order of their precedence.
const UNIT_FOLDERS: [&str; 4] =
    ["etc/systemd/system", "usr/local/lib/systemd/system", "usr/lib/systemd/system", "lib/systemd/system"];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub name: String,
    /// From `server` or `agent` on.
    pub words: Vec<String>,
    pub variables: Variables,
    is_enabled: bool,
}

/// Replaces `${NAME}`, and `$NAME` at the start of a word, as systemd does.
fn expand(text: &str, variables: &Variables) -> String {
    let (mut result, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('$') {
        result += before;
        let end = after.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(after.len());
        let starts_word = result.chars().next_back().is_none_or(char::is_whitespace);
        let bare = (starts_word && end > 0).then(|| after.split_at(end));
        let named = after.strip_prefix('{').and_then(|inner| inner.split_once('}')).or(bare);
        result += named.map_or("$", |(name, _)| variables.get(name).map_or("", String::as_str));
        rest = named.map_or(after, |(_, rest)| rest);
    }
    result + rest
}

/// The arguments in a command line, if it runs a server or an agent.
fn arguments(line: &str, variables: &Variables) -> Result<Vec<String>> {
    let words =
        shlex::split(&expand(line, variables)).context("a quote in its command line is not closed")?;
    let own = words.into_iter().skip_while(|word| word != "server" && word != "agent");
    Ok(own.take_while(|word| !word.starts_with('>')).collect())
}

fn below(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}

fn read_unit(root: &Path, file: &Path, name: &str) -> Result<Service> {
    let own = root.join(UNIT_FOLDERS[0]);
    let drop_ins = entries(&own.join(format!("{name}.d")))?;
    let drop_ins = drop_ins.iter().filter(|path| path.extension().is_some_and(|it| it == "conf"));
    let (mut command, mut variables, mut files) = (String::new(), Variables::new(), Vec::new());
    for path in std::iter::once(file).chain(drop_ins.map(PathBuf::as_path)) {
        let text = process::text::read(path)?;
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
        for line in Vec::from_iter(lines).join("\n").replace("\\\n", " ").lines() {
            let line = line
                .trim_end_matches('\\')
                .replace("%%", "\0")
                .replace("%N", name.trim_end_matches(".service"));
            match line.replace('\0', "%").split_once('=').map(|(key, value)| (key.trim(), value.trim())) {
                Some(("ExecStart", value)) => value.clone_into(&mut command),
                Some(("Environment", value)) => variables.extend(crate::host::parse_variables(value)),
                Some(("EnvironmentFile", value)) => files.push(below(root, value.trim_start_matches('-'))),
                _ => {}
            }
        }
    }
    for file in files {
        variables.extend(read_variables(&file)?);
    }
    let is_enabled = own.join("multi-user.target.wants").join(name).is_symlink();
    Ok(Service { name: name.to_owned(), words: arguments(&command, &variables)?, variables, is_enabled })
}

fn read_script(root: &Path, file: &Path, name: &str) -> Result<Service> {
    let mut variables = read_variables(&root.join("etc/conf.d").join(name))?;
    variables.extend(read_variables(&root.join(format!("etc/rancher/k3s/{name}.env")))?);
    let text = process::text::read(file)?.replace('\r', "");
    let assignment = text.split_once("\ncommand_args=").and_then(|(_, rest)| shlex::Shlex::new(rest).next());
    let words = arguments(&assignment.unwrap_or_default(), &variables)?;
    let is_enabled = root.join("etc/runlevels/default").join(name).is_symlink();
    Ok(Service { name: name.to_owned(), words, variables, is_enabled })
}

/// The services below `root` that run k3s, an enabled one first.
pub fn find(root: &Path) -> Result<Vec<Service>> {
    let mut services = BTreeMap::new();
    for folder in UNIT_FOLDERS.into_iter().chain(["etc/init.d"]) {
        for file in entries(&root.join(folder))?.iter().filter(|file| file.is_file()) {
            let Some(name) = file.file_name().and_then(|it| it.to_str()).filter(|it| it.starts_with("k3s"))
            else {
                continue;
            };
            let service = match (folder, name.ends_with(".service")) {
                ("etc/init.d", _) => read_script(root, file, name),
                (_, true) => read_unit(root, file, name),
                _ => continue,
            };
            let service = service.with_context(|| format!("reading {}", file.display()))?;
            services.entry(name.to_owned()).or_insert(service);
        }
    }
    let mut services = Vec::from_iter(services.into_values().filter(|service| !service.words.is_empty()));
    services.stable_sort_by_key(|service| (!service.is_enabled, service.words[0] != "server"));
    Ok(services)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::Content;

    fn services(files: &[(&str, &str)], save: fn(&str) -> String) -> Vec<Service> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            Content::File(save(text).into(), 0o600).write(&root.path().join(path)).unwrap();
        }
        find(root.path()).unwrap()
    }

    #[test]
    fn units_and_scripts_are_read_however_they_were_saved() {
        let unit = "[Service]\nEnvironmentFile=-/etc/default/%N\nEnvironmentFile=-/etc/systemd/system/k3s.service.env\n\
            ExecStartPre=-/sbin/modprobe overlay\nExecStart=/usr/local/bin/k3s \\\n    server \\\n\t'--node-label' \\\n\
            \t'a=b c' \\\n\t$MORE \\\n\n";
        let script = "#!/sbin/openrc-run\ncommand=\"/usr/local/bin/k3s\"\ncommand_args=\"server \\\n\t'--node-label' \\\n\
            \t'a=b c' ${MORE} \\\n\n    >>/var/log/k3s.log 2>&1\"\n";
        let variables = "# It's a comment\nK3S_TOKEN='a b'\nexport MORE=\"--debug -v 2\"\n";
        let replaced = "[Service]\nEnvironment=\"K3S_TOKEN=a b\" A=b\nExecStart=\n\
            ExecStart=k3s server --node-label \"a=b c\" --debug -v 2";
        let saves: [fn(&str) -> String; 2] =
            [str::to_owned, |text| format!("\u{feff}{}", text.replace('\n', "\r\n"))];
        for files in [
            [("etc/systemd/system/k3s.service", unit), ("etc/systemd/system/k3s.service.env", variables)],
            [("usr/lib/systemd/system/k3s.service", unit), ("etc/default/k3s", variables)],
            [("lib/systemd/system/k3s.service", unit), ("etc/systemd/system/k3s.service.d/a.conf", replaced)],
            [("etc/init.d/k3s", script), ("etc/rancher/k3s/k3s.env", variables)],
        ] {
            for save in saves {
                let [service] = &services(&files, save)[..] else { panic!("{files:?}") };
                assert_eq!(
                    service.words,
                    ["server", "--node-label", "a=b c", "--debug", "-v", "2"],
                    "{files:?}"
                );
                assert_eq!(service.variables["K3S_TOKEN"], "a b");
            }
        }
        assert_eq!(
            services(
                &[("etc/systemd/system/k3s-backup.service", "ExecStart=k3s etcd-snapshot save")],
                saves[0]
            ),
            []
        );
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..Default::default()
        })]

        #[test]
        fn quoted_words_come_back(words in proptest::collection::vec("-[ -#%-~é]{0,8}", 0..4), junk in "[${}aé'\"\\\\ ]{0,8}") {
            let line = shlex::try_join(["server"].into_iter().chain(words.iter().map(String::as_str))).unwrap();
            assert_eq!(arguments(&line, &Variables::new()).unwrap()[1..], words);
            let _ = arguments(&junk, &Variables::new());
        }
    }
}
