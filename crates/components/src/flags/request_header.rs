//! The `--requestheader-*` flags for front proxies, which name the user in request headers. All components
//! with an HTTPS port share them.

use std::path::PathBuf;

use anyhow::{Context, Result};
use apiserver::authentication::request_header::{Names, Verifier};
use clap::Args;
use process::text::read;

#[derive(Args, Clone, Debug)]
pub struct RequestHeaderFlags {
    /// The CA of front proxies that name the user in request headers
    #[arg(long, value_name = "FILE")]
    pub requestheader_client_ca_file: Option<PathBuf>,
    /// The common names that a front proxy's certificate may have [default: any]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub requestheader_allowed_names: Vec<String>,
    /// The request headers that hold the user name, such as X-Remote-User
    #[arg(long, value_name = "HEADERS", value_delimiter = ',')]
    pub requestheader_username_headers: Vec<String>,
    /// The request headers that hold the user's UID, such as X-Remote-Uid
    #[arg(long, value_name = "HEADERS", value_delimiter = ',')]
    pub requestheader_uid_headers: Vec<String>,
    /// The request headers that hold the user's groups, such as X-Remote-Group
    #[arg(long, value_name = "HEADERS", value_delimiter = ',')]
    pub requestheader_group_headers: Vec<String>,
    /// The prefixes of request headers with extra user information, such as X-Remote-Extra-
    #[arg(long, value_name = "PREFIXES", value_delimiter = ',')]
    pub requestheader_extra_headers_prefix: Vec<String>,
}

impl RequestHeaderFlags {
    /// Fills in the default header names where none are set. The API server has no such defaults: it trusts
    /// only headers that the administrator has named, and that the proxy therefore strips from its clients'
    /// requests.
    pub fn with_default_headers(&self) -> Self {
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

    /// The verifier of front proxies, if their CA is set.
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
    use crate::flags::go_compat::without_empty_flags;

    #[test]
    fn an_empty_list_of_headers_is_not_the_usual_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, rcgen::generate_simple_self_signed([]).unwrap().cert.pem()).unwrap();
        let authority = format!("--requestheader-client-ca-file={}", file.path().display());
        let command = RequestHeaderFlags::augment_args(Command::new("x"));
        let words =
            without_empty_flags(&command, ["x", authority.as_str(), "--requestheader-group-headers="]);
        let flags = RequestHeaderFlags::from_arg_matches(&command.get_matches_from(words)).unwrap();
        let verifier = flags.with_default_headers().verifier().unwrap().unwrap();
        assert!(verifier.names().group.is_empty());
        assert_eq!(verifier.names().username, ["x-remote-user"]);
    }
}
