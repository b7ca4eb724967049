//! The settings that say which cluster a machine joins and as what, and with which tokens a server admits others.

use std::io::Read as _;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use clap::builder::FalseyValueParser;
use settings::error_list::ErrorList;
use settings::s3_secrets::Secret;
use settings::tokens::{AGENT_TOKEN_VARIABLE, MAX_BYTES, TOKEN_VARIABLE, Token, Tokens};
use settings::{Directory, Role, Settings};

use super::arguments::{self, Source, Sources};
use super::joining::with_place;
use super::up_flags::Flags;
use super::{join_flags, other_errors};

#[derive(Args, Clone, Debug, Default)]
pub struct JoinOptions {
    /// Join the cluster of this server at the first start, and wait until it is up: https://HOST:6443
    #[arg(long, value_name = "URL", env = "CORTEN_URL", hide_env_values = true)]
    pub server: Option<String>,
    /// A secret of your choice, with which workers and servers join; or a token of `corten token create`
    #[arg(long, value_name = "TOKEN", env = TOKEN_VARIABLE, hide_env_values = true, allow_hyphen_values = true)]
    pub token: Option<Secret>,
    /// Read the token from this file
    #[arg(long, value_name = "FILE", env = "CORTEN_TOKEN_FILE", hide_env_values = true)]
    pub token_file: Option<String>,
    /// A second secret, with which only workers join
    #[arg(long, value_name = "TOKEN", env = AGENT_TOKEN_VARIABLE, hide_env_values = true, allow_hyphen_values = true)]
    pub agent_token: Option<Secret>,
    /// Read the agent token from this file
    #[arg(long, value_name = "FILE", env = "CORTEN_AGENT_TOKEN_FILE", hide_env_values = true)]
    pub agent_token_file: Option<String>,
    /// Join as a server, and not as a worker
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub control_plane: Option<bool>,
    /// Join as a witness, which stores the data and votes, but runs no API server and no pods
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub witness: Option<bool>,
    /// This is the first server, as is any machine without --server. Further servers can always join
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(env = "CORTEN_CLUSTER_INIT", hide_env_values = true, value_parser = FalseyValueParser::new(), hide_possible_values = true)]
    pub cluster_init: Option<bool>,
    /// Why a file has given no token, by its key.
    #[arg(skip)]
    pub unread_files: Vec<(&'static str, String)>,
}

fn read_file(path: &Path) -> Result<Secret> {
    let read = || {
        let mut bytes = Vec::new();
        // Room for UTF-16 and for white space. A longer token is refused when it is parsed.
        std::fs::File::open(path)?.take(16 * MAX_BYTES as u64).read_to_end(&mut bytes)?;
        let text = process::text::decode(&bytes)?.trim().to_owned();
        ensure!(!text.is_empty(), "it is empty");
        Ok(text.into())
    };
    read().with_context(|| format!("reading {}", path.display()))
}

fn is_set(secret: &&Secret) -> bool {
    !secret.expose().is_empty()
}

impl JoinOptions {
    /// Reads the tokens' files, and takes what is still missing from a join that is pending. It happens once, since a
    /// file may be a pipe.
    pub(super) fn complete(&mut self, sources: &mut Sources, directory: &Directory) -> Result<()> {
        self.server.take_if(|server| server.is_empty());
        let pending =
            if directory.is_joining() { Tokens::load(&directory.tokens())? } else { Tokens::default() };
        for (key, file_key, token, file, pending) in [
            ("token", "token-file", &mut self.token, &self.token_file, pending.token),
            (
                "agent-token",
                "agent-token-file",
                &mut self.agent_token,
                &self.agent_token_file,
                pending.agent_token,
            ),
        ] {
            // From the same place, the file wins, as in k3s.
            let is_overridden =
                token.is_some() && !sources.is_from_file(key) && sources.is_from_file(file_key);
            let is_overriding = sources.is_from_file(key) && !sources.is_from_file(file_key);
            if let Some(file) =
                file.as_deref().filter(|file| !file.is_empty() && !is_overridden).map(Path::new)
            {
                let is_stream = file.starts_with("/dev") && !file.starts_with("/dev/shm")
                    || file.starts_with("/proc")
                    || (file.exists() && !file.is_file() && !file.is_dir());
                if is_stream {
                    // No service or later start can read it again.
                    sources.settings.remove(file_key);
                }
                if is_overriding {
                    *token = None;
                }
                match read_file(file) {
                    Ok(read) => *token = Some(read),
                    Err(_) if pending.is_some() => {}
                    Err(error) => self.unread_files.push((file_key, format!("{error:#}"))),
                }
            }
            *token = token.take().or(pending);
        }
        Ok(())
    }

    /// The role that a join gives the machine.
    pub fn role(&self) -> Role {
        match (self.witness, self.control_plane) {
            (Some(true), _) => Role::Witness,
            (_, Some(true)) => Role::Server,
            _ => Role::Worker,
        }
    }

    /// The token with which this machine joins. clap does not parse it, since its errors quote the value.
    pub fn own_token(&self) -> Result<Option<Token>> {
        let of_worker = self.agent_token.as_ref().filter(|_| self.role() == Role::Worker);
        let text = self.token.as_ref().filter(is_set).or(of_worker.filter(is_set));
        text.map(|text| Token::parse(text.expose())).transpose()
    }

    /// For a process that has yet to join.
    pub fn save_pending(&self, directory: &Directory) -> Result<()> {
        let own = |secret: &Option<Secret>| secret.as_ref().filter(is_set).cloned();
        directory.create()?;
        Tokens { token: own(&self.token), agent_token: own(&self.agent_token) }.save(&directory.tokens())
    }
}

/// Whether this start must join a cluster first.
///
/// # Errors
/// If a new machine's settings do not say clearly whether it creates a cluster or joins one.
pub fn must_join(directory: &Directory, flags: &Flags) -> Result<bool> {
    if !directory.is_new() {
        return Ok(false);
    }
    let (options, mut errors) = (&flags.join, ErrorList::default());
    for (key, error) in &options.unread_files {
        errors.push(anyhow!("{}: {error}", with_place(flags, key)));
    }
    let token = errors.keep(options.own_token().with_context(|| with_place(flags, "token")));
    let (lacks_token, is_generated) =
        (matches!(token, Some(None)) && errors.is_empty(), matches!(token, Some(Some(Token::Generated(_)))));
    if options.server.is_some() {
        if options.cluster_init == Some(true) {
            errors.push(anyhow!(
                "{} creates a cluster, and {} joins one: remove one of them; a further server has server and \
                 control-plane",
                with_place(flags, "cluster-init"),
                with_place(flags, "server")
            ));
        }
        if lacks_token {
            errors.push(anyhow!(NO_TOKEN));
        }
        if options.role() != Role::Server {
            errors.keep(refuse_settings_of_servers(flags));
        }
    } else if directory.is_joining() {
        errors.push(anyhow!(
            "this machine has begun to join a cluster: give the same server again. To create a cluster instead, run \
             corten down --purge{} first",
            directory.as_flag()
        ));
    } else if options.role() == Role::Witness || is_generated {
        errors.push(anyhow!(
            "a witness, and a token of corten token create, need the URL of a server: give --server"
        ));
    }
    if !errors.is_empty() {
        errors.keep(other_errors::without_joining(directory, flags));
    }
    errors.finish().map(|()| options.server.is_some())
}

pub const NO_TOKEN: &str = "joining needs a token: give the servers' token with --token or --token-file, or run the \
                            command that corten token create prints on a server";

fn refuse_settings_of_servers(flags: &Flags) -> Result<()> {
    let of_worker = arguments::command::<join_flags::Flags>("join");
    let given = flags.sources.settings.iter().filter(|(_, setting)| setting.source != Source::Environment);
    let refused = given.filter(|(key, _)| arguments::find(&of_worker, key).is_none());
    let refused = Vec::from_iter(refused.map(|(key, _)| with_place(flags, key)));
    ensure!(
        refused.is_empty(),
        "only a server takes {}: remove that, or add control-plane: true to join as a server",
        refused.join(", ")
    );
    Ok(())
}

/// Refuses settings that ask an existing machine for another role.
pub(super) fn check_role(directory: &Directory, settings: &Settings, flags: &Flags) -> Result<()> {
    let (options, role) = (&flags.join, settings.role());
    if directory.is_new() || flags.joining.is_some() {
        return Ok(());
    }
    let purge = format!("corten down --purge{}", directory.as_flag());
    if options.role() == Role::Worker {
        let is_alone = role == Role::Server && !settings.is_replicated();
        ensure!(
            !is_alone || options.server.is_none() || options.cluster_init == Some(true),
            "{}: this machine has a cluster of its own. Remove this setting; or run {purge} first, to join as a worker",
            with_place(flags, "server")
        );
    } else if options.role() != role {
        let key = if options.role() == Role::Witness { "witness" } else { "control-plane" };
        bail!(
            "{}: a machine cannot change its role. Remove this setting; or run corten node remove on a server and \
             {purge} here, and join again",
            with_place(flags, key)
        );
    }
    Ok(())
}

/// The tokens with which this machine admits others. Only a server keeps any.
pub(super) fn tokens(settings: &Settings, flags: &Flags) -> Result<Tokens> {
    let (options, mut tokens) = (&flags.join, settings.tokens.clone());
    if settings.role() != Role::Server {
        return Ok(Tokens::default());
    }
    for (key, given, kept) in [
        ("token", &options.token, &mut tokens.token),
        ("agent-token", &options.agent_token, &mut tokens.agent_token),
    ] {
        let Some(given) = given else { continue };
        let parsed = is_set(&given).then(|| Token::parse(given.expose())).transpose();
        match parsed.with_context(|| with_place(flags, key))? {
            None => *kept = None,
            Some(Token::Chosen(_)) => *kept = Some(given.clone()),
            // It has served this machine's own join.
            Some(Token::Generated(_)) if key == "token" => {}
            Some(Token::Generated(_)) => {
                bail!(
                    "{}: choose a secret; a token of corten token create needs no setting",
                    with_place(flags, key)
                )
            }
        }
    }
    Ok(tokens)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use settings::{Replication, example, saved_settings, stored};

    use super::*;
    use crate::resolve::{cluster_settings, resolve};

    struct Machine(tempfile::TempDir);

    impl Machine {
        fn new() -> Machine {
            Machine(tempfile::tempdir().unwrap())
        }

        fn directory(&self) -> Directory {
            Directory::new(&self.0.path().join("d")).unwrap()
        }

        fn flags(&self, file: &str, line: &str) -> Flags {
            std::fs::write(self.0.path().join("c.yaml"), file).unwrap();
            let line = format!("--data-dir ROOT/d --config ROOT/c.yaml --node-name a {line}");
            let line = line.replace("ROOT", self.0.path().to_str().unwrap());
            Flags::parse(&Vec::from_iter(line.split_whitespace().map(OsString::from))).unwrap()
        }

        fn start(&self, file: &str, line: &str) -> Result<Settings> {
            let directory = self.directory();
            let settings = resolve(&directory, directory.settings()?.as_ref(), &self.flags(file, line))?;
            directory.create()?;
            directory.save(&settings)?;
            Ok(directory.settings()?.unwrap())
        }

        fn passwords(&self, file: &str, line: &str) -> String {
            let tokens = self.start(file, line).unwrap().tokens;
            Vec::from_iter(tokens.chosen().map(|(key, token)| format!("{key}={}", token.password))).join(" ")
        }
    }

    #[test]
    fn a_token_is_remembered_apart_and_follows_its_file() {
        let machine = Machine::new();
        std::fs::write(machine.0.path().join("t"), "in-file").unwrap();
        for (file, line, expect) in [
            ("", "--token one --agent-token two", "token=one agent-token=two"),
            ("", "--reset max-pods", "token=one agent-token=two"),
            ("token: 0123", "--reset agent-token", "token=0123"),
            ("token: three\ntoken-file: t", "", "token=in-file"),
            ("token-file: t", "--token four", "token=four"),
            ("token: three", "--token-file ROOT/t", "token=in-file"),
            // A file that is gone must not keep a server from starting.
            ("token-file: gone", "", ""),
            ("agent-token-file: t", "", "agent-token=in-file"),
            ("agent-token-file: gone", "", "agent-token=in-file"),
            ("", "", ""),
            ("token: five", "", "token=five"),
            ("token: ''", "", ""),
        ] {
            assert_eq!(machine.passwords(file, line), expect, "{file} {line}");
        }
        assert!(!machine.directory().tokens().exists());
    }

    #[test]
    fn nothing_that_is_shown_or_shared_has_a_token() {
        let machine = Machine::new();
        let line = "--token hunter2 --agent-token=hunter2 --server https://a --control-plane";
        let (flags, settings) = (machine.flags("", line), machine.start("", line).unwrap());
        let service = flags.sources.command_line().join(" ");
        assert!(
            service.contains("--control-plane=true") && service.contains("--server=https://a"),
            "{service}"
        );
        assert_eq!(saved_settings::values(&settings, "token").unwrap(), ["(hidden)"]);
        let refusal = cluster_settings::parse_assignments(&["token=hunter2".to_owned()]).unwrap_err();
        let (stored, shared) =
            (serde_json::to_string(&stored::encode(&settings)), cluster_settings::effective(&settings));
        let all = format!("{service} {stored:?} {shared:?} {settings:?} {:?} {refusal:#}", flags.join);
        assert!(all.contains("it is a secret") && !all.contains("hunter2"), "{all}");
    }

    #[test]
    fn a_token_file_is_read_as_editors_save_it() {
        let machine = Machine::new();
        let utf16: Vec<u8> = "\u{feff}wörd\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in ["wörd".as_bytes(), "wörd \n\n".as_bytes(), "\u{feff}wörd\r\n".as_bytes(), &utf16] {
            std::fs::write(machine.0.path().join("t"), bytes).unwrap();
            assert_eq!(
                Machine::new().passwords("", &format!("--token-file {}/t", machine.0.path().display())),
                "token=wörd"
            );
        }
    }

    #[test]
    fn a_new_machine_creates_a_cluster_or_joins_one() {
        let generated = format!("token: abcdef.0123456789abcdef@sha256:{}", "0".repeat(64));
        for (file, expect) in [
            ("token: t\ncluster-init: true\ncontrol-plane: true", "false"),
            ("server: ''\ntoken: t", "false"),
            ("server: a\ntoken: t\ncluster-init: false\nmax-pods: 3", "true"),
            ("server: a\nagent-token: t", "true"),
            ("server: a\ntoken: t\ncontrol-plane: yes\ntls-san: b", "true"),
            ("server: a\nagent-token: t\ncontrol-plane: true", "joining needs a token"),
            ("server: a\ntoken-file: gone", "c.yaml:2: token-file: reading "),
            ("token-file: /dev/null", "it is empty"),
            ("server: a\ntoken: t\ncluster-init: true", "c.yaml:3: cluster-init creates a cluster"),
            (
                "server: a\ntoken: t\ntls-san: b\nvip: 192.0.2.1",
                "c.yaml:4: vip: remove that, or add control-plane",
            ),
            ("witness: true\ntoken: t", "need the URL of a server"),
            (&generated, "need the URL of a server"),
        ] {
            let machine = Machine::new();
            let result = must_join(&machine.directory(), &machine.flags(file, ""));
            let text = result.map_or_else(|error| format!("{error:#}"), |joins| joins.to_string());
            assert!(text.contains(expect), "{file}: {text}");
        }
    }

    #[test]
    fn a_pending_join_has_its_token_and_creates_no_cluster() {
        let machine = Machine::new();
        let directory = machine.directory();
        machine.flags("", "--server a --token t").join.save_pending(&directory).unwrap();
        assert!(must_join(&directory, &machine.flags("", "--server a")).unwrap());
        let error = must_join(&directory, &machine.flags("", "")).unwrap_err().to_string();
        assert!(error.contains("has begun to join"), "{error}");
    }

    #[test]
    fn a_machine_keeps_its_role() {
        let worker = Settings { server: Some("https://192.0.2.9:6443".into()), ..example() };
        let member = Settings { replication: Some(Replication::default()), ..example() };
        for (kept, file, expect) in [
            (&worker, "server: a\ntoken: t", "Worker"),
            (&worker, "control-plane: true", "c.yaml:1: control-plane: a machine cannot change its role"),
            (&member, "server: a\ntoken: t", "Server"),
            (&member, "witness: true", "cannot change its role"),
            // A further server that a restore has left alone.
            (&example(), "server: a\ncontrol-plane: true", "Server"),
            (&example(), "server: a\ntoken: t", "c.yaml:1: server: this machine has a cluster of its own"),
        ] {
            let machine = Machine::new();
            machine.directory().create().unwrap();
            machine.directory().save(kept).unwrap();
            assert!(!must_join(&machine.directory(), &machine.flags(file, "")).unwrap());
            let started = machine.start(file, "").and_then(|first| {
                assert_eq!(first.tokens.token.is_some(), kept == &member);
                machine.start("", "--reset server")
            });
            let text = started.map_or_else(|error| format!("{error:#}"), |it| format!("{:?}", it.role()));
            assert!(text.contains(expect), "{file}: {text}");
        }
    }
}
