//! The flags about proxies in front that say in headers who asks, alike for every component that serves.

use std::path::PathBuf;

use anyhow::{Context, Result};
use apiserver::authentication::request_header::{Names, Verifier};
use clap::Args;

use super::read;

#[derive(Args, Clone, Debug)]
pub struct RequestHeaderFlags {
    /// The CA of front proxies that name the user in request headers
    #[arg(long, value_name = "FILE")]
    pub requestheader_client_ca_file: Option<PathBuf>,
    /// The names in such a certificate; without any, every name is good
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub requestheader_allowed_names: Vec<String>,
    #[arg(long, value_name = "HEADERS", value_delimiter = ',')]
    pub requestheader_username_headers: Vec<String>,
    #[arg(long, value_name = "HEADERS", value_delimiter = ',')]
    pub requestheader_uid_headers: Vec<String>,
    #[arg(long, value_name = "HEADERS", value_delimiter = ',')]
    pub requestheader_group_headers: Vec<String>,
    #[arg(long, value_name = "PREFIXES", value_delimiter = ',')]
    pub requestheader_extra_headers_prefix: Vec<String>,
}

impl RequestHeaderFlags {
    /// With the usual headers where none are named. An API server has no such defaults: it believes only those that
    /// somebody has named, and whose proxy therefore takes them from its clients.
    pub fn or_usual(&self) -> Self {
        let or = |given: &[String], usual: &str| {
            if given.is_empty() { vec![usual.to_owned()] } else { given.to_vec() }
        };
        Self {
            requestheader_username_headers: or(&self.requestheader_username_headers, "x-remote-user"),
            requestheader_group_headers: or(&self.requestheader_group_headers, "x-remote-group"),
            requestheader_extra_headers_prefix: or(
                &self.requestheader_extra_headers_prefix,
                "x-remote-extra-",
            ),
            ..self.clone()
        }
    }

    /// The proxies in front that are believed.
    pub fn verifier(&self) -> Result<Option<Verifier>> {
        let Some(ca) = &self.requestheader_client_ca_file else { return Ok(None) };
        let named = |given: &[String]| -> Vec<String> {
            given.iter().filter(|name| !name.is_empty()).cloned().collect()
        };
        let names = Names {
            username: named(&self.requestheader_username_headers),
            uid: named(&self.requestheader_uid_headers),
            group: named(&self.requestheader_group_headers),
            extra_prefix: named(&self.requestheader_extra_headers_prefix),
        };
        let allowed = named(&self.requestheader_allowed_names);
        let verifier = Verifier::new(names, allowed, read(ca)?.as_bytes());
        verifier.map(Some).context("--requestheader-client-ca-file and its headers")
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;
    use crate::components::command_line::without_empty;

    #[test]
    fn an_empty_list_of_headers_is_not_the_usual_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, rcgen::generate_simple_self_signed([]).unwrap().cert.pem()).unwrap();
        let authority = format!("--requestheader-client-ca-file={}", file.path().display());
        let command = RequestHeaderFlags::augment_args(Command::new("x"));
        let words = without_empty(&command, ["x", authority.as_str(), "--requestheader-group-headers="]);
        let flags = RequestHeaderFlags::from_arg_matches(&command.get_matches_from(words)).unwrap();
        let verifier = flags.or_usual().verifier().unwrap().unwrap();
        assert!(verifier.names().group.is_empty());
        assert_eq!(verifier.names().username, ["x-remote-user"]);
    }
}
