//! Builds a client from the global flags, and maps errors to exit codes.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use etcd::client::{self, Client, Tls};
use tokio::sync::mpsc;
use tonic::{Code, Response, Status};

use super::{Call, output};
use crate::go;

/// An error message and the program's exit code.
#[derive(Debug)]
pub(super) struct Exit {
    pub code: u8,
    /// Empty if the error has already been printed.
    pub message: String,
}

impl Exit {
    pub(super) const ERROR: u8 = 1;
    pub(super) const CONNECTION: u8 = 2;
    /// Invalid interactive input to `txn` or `watch`.
    pub(super) const INPUT: u8 = 3;
    /// A flag with a value that is not supported.
    pub(super) const FEATURE: u8 = 4;
    pub(super) const INTERRUPTED: u8 = 5;
    pub(super) const ARGUMENTS: u8 = 128;

    pub(super) fn new(code: u8, message: impl Into<String>) -> Exit {
        Exit { code, message: message.into() }
    }

    pub(super) fn arguments(message: impl Into<String>) -> Exit {
        Exit::new(Exit::ARGUMENTS, message)
    }
}

impl From<Status> for Exit {
    fn from(status: Status) -> Self {
        Exit::new(Exit::ERROR, etcd::client::error_text(&status))
    }
}

impl Call {
    /// An argument as a string. Invalid UTF-8 is replaced, so never use this for keys or values.
    pub(super) fn word(&self, at: usize) -> String {
        self.arguments.get(at).map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default()
    }

    /// The arguments, if there are exactly `N`.
    pub(super) fn exactly<const N: usize>(&self, error: &str) -> Result<[&Bytes; N], Exit> {
        let arguments: Vec<_> = self.arguments.iter().collect();
        arguments.try_into().map_err(|_| Exit::arguments(error))
    }

    pub(super) fn timeout(&self) -> Duration {
        self.flags.duration("command-timeout")
    }

    /// A client for the endpoints of `--endpoints`, with its token if there is a user.
    pub(super) async fn client(&self) -> Result<Client, Exit> {
        self.client_at(self.flags.list("endpoints")).await
    }

    pub(super) async fn client_at(&self, endpoints: Vec<String>) -> Result<Client, Exit> {
        let config = self.config(endpoints)?;
        self.connect(client::Config { user: self.user().await?, ..config }).await
    }

    pub(super) async fn connect(&self, config: client::Config) -> Result<Client, Exit> {
        self.format()?;
        let limit = config.connect_timeout;
        let client = Client::new(config).map_err(|error| {
            let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}"));
            Exit::arguments(format!("{error}{}", cause.unwrap_or_default()))
        })?;
        let token = async { client.authenticate().await.map(Response::new) };
        match client::within(limit, token).await {
            Ok(()) => Ok(client),
            Err(status) => Err(Exit::new(Exit::CONNECTION, etcd::client::error_text(&status))),
        }
    }

    /// The client configuration, without credentials.
    pub(super) fn config(&self, endpoints: Vec<String>) -> Result<client::Config, Exit> {
        let file = |name: &str| match self.flags.text(name) {
            "" if self.flags.is_set(name) => {
                Err(Exit::arguments(format!("empty string is passed to --{name} option")))
            }
            "" => Ok(None),
            path => Ok(Some(PathBuf::from(path))),
        };
        if !self.flags.text("discovery-srv").is_empty() {
            return Err(Exit::new(Exit::FEATURE, "--discovery-srv is not supported: give --endpoints"));
        }
        let tls = Tls {
            ca: file("cacert")?,
            cert: file("cert")?,
            key: file("key")?,
            server_name: None,
            skip_verify: self.flags.bool("insecure-skip-tls-verify"),
            always: !self.flags.bool("insecure-transport"),
        };
        Ok(client::Config {
            endpoints,
            tls,
            user: None,
            connect_timeout: self.flags.duration("dial-timeout"),
            keep_alive: self.flags.duration("keepalive-time"),
            keep_alive_timeout: self.flags.duration("keepalive-timeout"),
        })
    }

    async fn user(&self) -> Result<Option<(String, String)>, Exit> {
        self.credentials("user", "password", "Password: ").await
    }

    /// Reads user name and password from two flags, and prompts for the password if neither has it.
    pub(super) async fn credentials(
        &self,
        user: &str,
        password: &str,
        prompt: &str,
    ) -> Result<Option<(String, String)>, Exit> {
        let user = self.flags.text(user);
        let password = self.flags.text(password);
        Ok(match (user, password) {
            ("", _) => None,
            (user, "") => match user.split_once(':') {
                Some((user, password)) => Some((user.into(), password.into())),
                None => Some((user.into(), self.ask(prompt).await?)),
            },
            (user, password) => Some((user.into(), password.into())),
        })
    }

    /// Reads a line with terminal echo off.
    pub(super) async fn ask(&self, prompt: &str) -> Result<String, Exit> {
        // If stdin is not a terminal, stty fails, and there is no echo to hide.
        let echo = async |how| {
            let _ = tokio::process::Command::new("stty")
                .arg(how)
                .stderr(std::process::Stdio::null())
                .status()
                .await;
        };
        output::print(prompt);
        echo("-echo").await;
        let line = self.input().recv().await;
        echo("echo").await;
        output::print("\n");
        let line = line.ok_or_else(|| Exit::new(Exit::ERROR, "EOF"))?;
        Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
    }

    pub(super) fn input(&self) -> mpsc::UnboundedReceiver<Bytes> {
        (self.world.input)()
    }

    /// Awaits a call within `--command-timeout`. If no member was reachable, prints the reason first.
    pub(super) async fn within<T>(
        &self,
        client: &Client,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        let result = client::within(self.timeout(), call).await;
        if let Err(status) = &result
            && status.code() == Code::DeadlineExceeded
            && let Some(failure) = client.failure()
        {
            output::warn(&failure);
        }
        result
    }

    /// Parses a hexadecimal member ID.
    pub(super) fn member_id(&self, at: usize) -> Result<u64, Exit> {
        go::parse_uint(&self.word(at), 16)
            .map_err(|what| Exit::arguments(format!("bad member ID arg ({what}), expecting ID in Hex")))
    }
}
