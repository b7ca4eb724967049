//! The `--etcd-s3*` settings, under k3s's names: where snapshots are uploaded.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use rusty_s3::{Bucket, Credentials, UrlStyle};
use s3::S3Target;
use serde::{Deserialize, Serialize};

use super::error_list::ErrorList;
use super::s3_secrets::{S3Secrets, Secret};
use super::saved_settings;

const DEFAULT_REGION: &str = "us-east-1";
const AWS_ENDPOINT: &str = "s3.amazonaws.com";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum BucketLookup {
    Auto,
    Dns,
    Path,
}

#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct S3Options {
    /// Keep a copy of each snapshot in S3
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3: Option<bool>,
    /// The S3 server, as HOST[:PORT] or a URL [default: AWS]
    #[arg(long, value_name = "HOST")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3_endpoint: Option<String>,
    /// The bucket, which must exist
    #[arg(long, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3_bucket: Option<String>,
    /// The folder in the bucket
    #[arg(long, value_name = "FOLDER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3_folder: Option<String>,
    /// The bucket's region [default: us-east-1]
    #[arg(long, value_name = "REGION")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3_region: Option<String>,
    /// The access key [default: $AWS_ACCESS_KEY_ID]
    #[arg(long, value_name = "KEY")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3_access_key: Option<String>,
    #[command(flatten)]
    #[serde(skip)]
    pub secrets: S3Secrets,
    /// The CAs that verify the S3 server [default: the system's]
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3_endpoint_ca: Option<PathBuf>,
    /// Do not verify the S3 server's certificate
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3_skip_ssl_verify: Option<bool>,
    /// Use HTTP instead of HTTPS
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3_insecure: Option<bool>,
    /// Whether the bucket is named in the host or in the path [default: auto; the host only for AWS]
    #[arg(long, value_name = "TYPE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3_bucket_lookup_type: Option<BucketLookup>,
    /// How many snapshots are kept in S3; 0 for all [default: as --snapshot-retention]
    #[arg(long, value_name = "N")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3_retention: Option<usize>,
    /// How long to wait for the S3 server in each request [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = crate::flag_values::duration)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_s3_timeout: Option<Duration>,
}

impl S3Options {
    /// Whether `cluster.json` has nothing to store.
    pub fn is_empty(&self) -> bool {
        *self == S3Options { secrets: self.secrets.clone(), ..S3Options::default() }
    }

    pub fn is_on(&self) -> bool {
        self.etcd_s3 == Some(true)
    }

    /// These options with the `given` ones on top. If S3 is then on and has no keys, they come from AWS's
    /// environment variables.
    pub fn overlay(&self, given: &S3Options, variable: impl Fn(&str) -> Option<String>) -> Result<S3Options> {
        let mut all = saved_settings::overlay(self, given)?;
        all.secrets = self.secrets.overlay(&given.secrets);
        all.etcd_s3_endpoint_ca = all.etcd_s3_endpoint_ca.map(std::path::absolute).transpose()?;
        if all.is_on() && all.secrets.etcd_s3_secret_key.is_none() {
            let variable = |name| variable(name).filter(|value| !value.is_empty());
            all.etcd_s3_access_key = all.etcd_s3_access_key.or_else(|| variable("AWS_ACCESS_KEY_ID"));
            let from_aws = S3Secrets {
                etcd_s3_secret_key: variable("AWS_SECRET_ACCESS_KEY").map(Secret::from),
                etcd_s3_session_token: variable("AWS_SESSION_TOKEN").map(Secret::from),
            };
            all.secrets = from_aws.overlay(&all.secrets);
        }
        Ok(all)
    }

    /// `None` if S3 is off.
    ///
    /// # Errors
    /// If the options are incomplete or contradict each other.
    pub fn target(&self) -> Result<Option<S3Target>> {
        match (self.etcd_s3, &self.etcd_s3_bucket) {
            (Some(false), _) | (None, None) => return Ok(None),
            (None, Some(_)) => {
                bail!("--etcd-s3-bucket needs --etcd-s3, or --etcd-s3=false to leave it unused")
            }
            (Some(true), _) => {}
        }
        let mut errors = ErrorList::default();
        let (bucket, prefix) = (errors.keep(self.bucket()), errors.keep(self.prefix()));
        let (credentials, timeout) =
            (errors.keep(self.credentials()), self.etcd_s3_timeout.unwrap_or(DEFAULT_TIMEOUT));
        if timeout.is_zero() {
            errors.push(anyhow!("--etcd-s3-timeout must be more than 0"));
        }
        errors.finish()?;
        Ok(bucket.zip(prefix).zip(credentials).map(|((bucket, prefix), credentials)| S3Target {
            bucket,
            credentials,
            prefix,
            ca_file: self.etcd_s3_endpoint_ca.clone(),
            skip_verify: self.etcd_s3_skip_ssl_verify == Some(true),
            timeout,
        }))
    }

    /// Checks what can be checked without the server.
    pub fn validate(&self) -> Result<()> {
        let mut errors = ErrorList::default();
        errors.keep(self.target());
        if let Some(file) = self.etcd_s3_endpoint_ca.as_ref().filter(|_| self.is_on())
            && let Some(text) = errors.keep(process::text::read(file).context("--etcd-s3-endpoint-ca"))
            && !text.contains("-----BEGIN CERTIFICATE-----")
        {
            errors.push(anyhow!("--etcd-s3-endpoint-ca {}: it has no PEM certificate", file.display()));
        }
        errors.finish()
    }

    fn bucket(&self) -> Result<Bucket> {
        let mut errors = ErrorList::default();
        let is_plain = |text: &str| text.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it));
        let name = self.etcd_s3_bucket.as_deref().unwrap_or_default();
        if name.is_empty() {
            errors.push(anyhow!("--etcd-s3 needs --etcd-s3-bucket"));
        } else if !is_plain(name) || !name.starts_with(char::is_alphanumeric) {
            errors.push(anyhow!(
                "--etcd-s3-bucket {name}: give only the bucket's name; a folder goes into --etcd-s3-folder"
            ));
        }
        let mut region = self.etcd_s3_region.as_deref().unwrap_or(DEFAULT_REGION);
        if !is_plain(region) {
            errors.push(anyhow!("--etcd-s3-region {region}: expected a name such as eu-west-1"));
            region = DEFAULT_REGION;
        }
        let endpoint = self.endpoint(region).and_then(|(scheme, host)| {
            let url = format!("{scheme}://{host}").parse();
            Ok((url.with_context(|| format!("--etcd-s3-endpoint {host}: expected HOST or HOST:PORT"))?, host))
        });
        let (url, host) = match endpoint {
            Ok(endpoint) => errors.finish().map(|()| endpoint)?,
            Err(error) => return Err(errors.ending_with(error)),
        };
        let style = match self.etcd_s3_bucket_lookup_type.unwrap_or(BucketLookup::Auto) {
            BucketLookup::Dns => UrlStyle::VirtualHost,
            // AWS's wildcard certificate covers one label.
            BucketLookup::Auto if host.ends_with(".amazonaws.com") && !name.contains('.') => {
                UrlStyle::VirtualHost
            }
            BucketLookup::Auto | BucketLookup::Path => UrlStyle::Path,
        };
        Bucket::new(url, style, name.to_owned(), region.to_owned()).with_context(|| {
            format!("the bucket cannot be a subdomain of {host}: use --etcd-s3-bucket-lookup-type=path")
        })
    }

    fn prefix(&self) -> Result<String> {
        let folder = self.etcd_s3_folder.as_deref().unwrap_or_default();
        let segments = folder.split('/').filter(|segment| !segment.is_empty());
        ensure!(
            segments.clone().all(|segment| segment != "." && segment != ".."),
            "--etcd-s3-folder {folder}: . and .. are not supported"
        );
        Ok(segments.map(|segment| format!("{segment}/")).collect())
    }

    fn credentials(&self) -> Result<Credentials> {
        let (Some(key), Some(secret)) = (&self.etcd_s3_access_key, &self.secrets.etcd_s3_secret_key) else {
            bail!(
                "--etcd-s3 needs --etcd-s3-access-key and --etcd-s3-secret-key, or AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY; instance roles are not supported"
            );
        };
        Ok(match &self.secrets.etcd_s3_session_token {
            Some(token) => Credentials::new_with_token(key, secret.expose(), token.expose()),
            None => Credentials::new(key, secret.expose()),
        })
    }

    /// The scheme, and the host with its port.
    fn endpoint(&self, region: &str) -> Result<(&str, String)> {
        let endpoint = self.etcd_s3_endpoint.as_deref().unwrap_or(AWS_ENDPOINT);
        // Not quoted, since it may contain a password.
        ensure!(
            !endpoint.contains('@'),
            "--etcd-s3-endpoint: give credentials with --etcd-s3-access-key and --etcd-s3-secret-key"
        );
        let insecure = self.etcd_s3_insecure == Some(true);
        let (scheme, host) =
            endpoint.split_once("://").unwrap_or((if insecure { "http" } else { "https" }, endpoint));
        let host = host.trim_end_matches('/');
        ensure!(
            ["http", "https"].contains(&scheme) && !host.contains(['/', '?', '#']),
            "--etcd-s3-endpoint {endpoint}: expected HOST[:PORT] or an http or https URL without a path"
        );
        ensure!(
            scheme == "http" || !insecure,
            "--etcd-s3-insecure contradicts --etcd-s3-endpoint {endpoint}"
        );
        ensure!(
            scheme == "https" || self.etcd_s3_endpoint_ca.is_none(),
            "--etcd-s3-endpoint-ca needs HTTPS, and the endpoint uses HTTP"
        );
        // AWS's global endpoint redirects for other regions.
        Ok((
            scheme,
            if host == AWS_ENDPOINT { format!("s3.{region}.amazonaws.com") } else { host.to_owned() },
        ))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        options: S3Options,
    }

    /// Parses flags that are written without `--etcd-s3`.
    fn parse(line: &str) -> S3Options {
        let words = line.split_whitespace().map(|word| format!("--etcd-s3{word}"));
        Command::parse_from(["test".to_owned()].into_iter().chain(words)).options
    }

    #[test]
    fn options_give_a_url_or_say_what_is_wrong() {
        let base = parse("=true -bucket=b -access-key=a -secret-key=s3cr3t");
        for (line, expected) in [
            ("", "https://b.s3.us-east-1.amazonaws.com/"),
            ("-region=eu-west-1 -folder=/x//y/", "https://b.s3.eu-west-1.amazonaws.com/x/y/"),
            ("-bucket=a.b", "https://s3.us-east-1.amazonaws.com/a.b/"),
            ("-endpoint=s3.test:9000", "https://s3.test:9000/b/"),
            ("-endpoint=s3.test -insecure", "http://s3.test/b/"),
            ("-endpoint=http://[::1]:9000/", "http://[::1]:9000/b/"),
            ("-endpoint=s3.test -bucket-lookup-type=dns", "https://b.s3.test/"),
            ("=false", "off"),
            ("-bucket=", "--etcd-s3 needs --etcd-s3-bucket"),
            ("-bucket=b/x", "a folder goes into --etcd-s3-folder"),
            ("-secret-key=", "instance roles are not supported"),
            ("-folder=a/../b", ". and .. are not supported"),
            ("-region=a/b", "expected a name"),
            ("-timeout=0s", "must be more than 0"),
            ("-endpoint=s3.test:x", "expected HOST or HOST:PORT"),
            ("-endpoint=s3.test/b", "without a path"),
            ("-endpoint=ftp://s3.test", "http or https URL"),
            ("-endpoint=https://a:s3cr3t@s3.test", "give credentials with"),
            ("-endpoint=https://s3.test -insecure", "contradicts"),
            ("-insecure -endpoint-ca=ca.crt", "needs HTTPS"),
            ("-endpoint=127.0.0.1 -bucket-lookup-type=dns", "cannot be a subdomain"),
        ] {
            let options = base.overlay(&parse(line), |_| None).unwrap();
            let found = match options.target() {
                Ok(Some(target)) => format!("{}{}", target.bucket.base_url(), target.prefix),
                Ok(None) => "off".to_owned(),
                Err(error) => format!("{error:#}"),
            };
            assert!(found.contains(expected), "{line}: {found}");
            assert!(!found.contains("s3cr3t"), "{line}: {found}");
        }
        assert!(parse("-bucket=b").target().is_err());
        assert!(!format!("{base:?}{}", serde_json::to_string(&base).unwrap()).contains("s3cr3t"));
    }

    #[test]
    fn the_variables_of_aws_count_only_for_missing_keys() {
        for (line, expected) in [
            ("", (None, None)),
            ("=true", (Some("AWS_ACCESS_KEY_ID"), Some("AWS_SECRET_ACCESS_KEY"))),
            ("=true -access-key=a -secret-key=s", (Some("a"), Some("s"))),
        ] {
            let all = S3Options::default().overlay(&parse(line), |name| Some(name.to_owned())).unwrap();
            let secret = all.secrets.etcd_s3_secret_key.as_ref().map(Secret::expose);
            assert_eq!((all.etcd_s3_access_key.as_deref(), secret), expected, "{line}");
        }
    }
}
