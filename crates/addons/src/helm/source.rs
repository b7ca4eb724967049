//! Where a chart comes from.

use std::io::Read as _;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use apimachinery::percent;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::Key;
use url::{Host, Url};

use super::objects::Spec;

/// k3s serves its static folder at this URL.
const STATIC_URL: &str = "https://%{KUBERNETES_API}%/static/";
/// k3s knows the charts `stable/NAME` without a `repo`.
const STABLE_REPO: &str = "https://charts.helm.sh/stable/";
const MAX_STATIC_CHART: u64 = 32 << 20;

#[derive(Debug, PartialEq, Eq)]
pub enum Source {
    /// `chartContent`, decoded.
    Archive(Vec<u8>),
    /// A path below the static folder.
    Static(PathBuf),
    /// An archive's URL.
    Download(Url),
    Repository {
        url: Url,
        chart: String,
    },
    Registry(Url),
    /// What only a `jobImage` can have: a file in it, or a URL for one of its plugins.
    OfImage(String),
}

impl Source {
    pub fn of(spec: &Spec) -> Result<Source> {
        let (chart, repo) = (spec.chart.trim(), spec.repo.trim());
        let has_image = !spec.job_image.trim().is_empty();
        if !spec.chart_content.is_empty() {
            return decode_archive(&spec.chart_content).map(Source::Archive).context("chartContent");
        }
        ensure!(!chart.is_empty(), "give chart or chartContent");
        ensure!(!chart.contains(char::is_control), "chart: it has a control character");
        if let Some(path) = chart.strip_prefix(STATIC_URL) {
            return static_path(path).map(Source::Static);
        }
        match (chart.split_once("://").map(|(scheme, _)| scheme), repo) {
            (Some("http" | "https"), _) => parse_url(chart).map(Source::Download).context("chart"),
            (Some("oci"), _) => parse_url(chart).map(Source::Registry).context("chart"),
            (None, "") if let Some(name) = chart.strip_prefix("stable/") => in_repo(STABLE_REPO, name, false),
            (_, "") if has_image => Ok(Source::OfImage(chart.to_owned())),
            (None, "") => {
                bail!("chart: {chart:?} needs a repo; or give an https:// or oci:// URL, or chartContent")
            }
            (Some(scheme), _) => bail!("chart: {scheme}:// is not supported; give an https:// or oci:// URL"),
            (None, repo) => in_repo(repo, chart, has_image),
        }
    }

    pub fn url(&self) -> Option<&Url> {
        match self {
            Source::Download(url) | Source::Repository { url, .. } | Source::Registry(url) => Some(url),
            Source::Archive(_) | Source::Static(_) | Source::OfImage(_) => None,
        }
    }

    /// The Service that the source's host would be to a pod in `namespace`.
    pub fn service(&self, namespace: &str) -> Option<Key> {
        let Host::Domain(host) = self.url()?.host()? else { return None };
        match Vec::from_iter(host.split('.')).as_slice() {
            [name] => Some(Key::new(namespace, name)),
            [name, namespace] | [name, namespace, "svc", ..] | [_, name, namespace, "svc", ..] => {
                Some(Key::new(namespace, name))
            }
            _ => None,
        }
    }
}

fn in_repo(repo: &str, chart: &str, has_plugins: bool) -> Result<Source> {
    let is_name = |part: &str| !["", ".", ".."].contains(&part) && !part.contains(['?', '#']);
    ensure!(chart.split('/').all(is_name), "chart: {chart:?} is not the name of a chart");
    let url = parse_url(repo).context("repo")?;
    match url.scheme() {
        "oci" => parse_url(&format!("{}/{chart}", repo.trim_end_matches('/'))).map(Source::Registry),
        scheme if has_plugins || ["http", "https"].contains(&scheme) => {
            Ok(Source::Repository { url, chart: chart.to_owned() })
        }
        scheme => bail!("repo: {scheme}:// is not supported; give an https:// or oci:// URL"),
    }
}

/// The error does not repeat the text, which may have a password.
fn parse_url(text: &str) -> Result<Url> {
    let url = Url::parse(text).context("expected a URL such as https://charts.example.com")?;
    ensure!(url.has_host(), "expected a URL with a host, such as https://charts.example.com");
    Ok(url)
}

fn decode_archive(content: &str) -> Result<Vec<u8>> {
    const GZIP: &[u8] = &[0x1f, 0x8b];
    // `base64` wraps its lines.
    let compact = content.replace(|c: char| c.is_whitespace() || c == '\u{feff}', "");
    let archive = STANDARD.decode(compact).context("it is not base64")?;
    ensure!(archive.starts_with(GZIP), "expected the .tgz file of `helm package`, in base64");
    Ok(archive)
}

fn static_path(encoded: &str) -> Result<PathBuf> {
    let path = PathBuf::from(percent::decode(encoded, false));
    let stays_inside = path.components().all(|part| matches!(part, Component::Normal(_)));
    ensure!(stays_inside, "chart: {encoded:?} is not a path inside the static folder");
    Ok(path)
}

pub fn read_static(folder: &Path, path: &Path) -> Result<Vec<u8>> {
    let file = folder.join(path);
    let read = || {
        // Opening a pipe would block.
        ensure!(file.metadata()?.is_file(), "it is not a file");
        let mut archive = Vec::new();
        std::fs::File::open(&file)?.take(MAX_STATIC_CHART + 1).read_to_end(&mut archive)?;
        ensure!(archive.len() as u64 <= MAX_STATIC_CHART, "it is larger than {} MiB", MAX_STATIC_CHART >> 20);
        Ok(archive)
    };
    read().with_context(|| format!("chart: reading {}, which every server needs", file.display()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    fn source(chart: &str, repo: &str) -> Result<Source> {
        Source::of(&Spec { chart: chart.into(), repo: repo.into(), ..Spec::default() })
    }

    #[test]
    fn each_kind_of_source_is_recognized() {
        let url = |text: &str| Url::parse(text).unwrap();
        let in_repo = |repo: &str| Source::Repository { url: url(repo), chart: "web".into() };
        for (chart, repo, expected) in [
            (" web\n", "https://a.test/b", in_repo("https://a.test/b")),
            ("stable/web", "", in_repo(STABLE_REPO)),
            ("https://a.test/w.tgz", "", Source::Download(url("https://a.test/w.tgz"))),
            ("oci://a.test:5000/web", "", Source::Registry(url("oci://a.test:5000/web"))),
            ("web", "oci://a.test/b/", Source::Registry(url("oci://a.test/b/web"))),
            (&format!("{STATIC_URL}charts/a+up%31.tgz"), "", Source::Static("charts/a+up1.tgz".into())),
        ] {
            assert_eq!(source(chart, repo).unwrap(), expected);
        }
    }

    #[test]
    fn no_source_is_a_file_of_the_host_or_a_flag() {
        for (chart, repo, expected) in [
            ("", "", "give chart"),
            ("/etc/corten", "", "needs a repo"),
            ("--post-renderer=/bin/true", "", "needs a repo"),
            ("file:///etc/corten", "", "file:// is not supported"),
            ("web", "file:///etc/corten", "with a host"),
            ("web", "s3://bucket", "s3:// is not supported"),
            ("web", "--debug", "expected a URL"),
            ("../input", "https://a.test", "not the name of a chart"),
            (&format!("{STATIC_URL}../pki/ca.key"), "", "inside the static folder"),
            (&format!("{STATIC_URL}%2e%2e%2fpki"), "", "inside the static folder"),
            (&format!("{STATIC_URL}/etc/corten"), "", "inside the static folder"),
        ] {
            let error = format!("{:#}", source(chart, repo).unwrap_err());
            assert!(error.contains(expected), "{chart} {repo}: {error}");
        }
    }

    #[test]
    fn chart_content_may_be_wrapped() {
        assert_eq!(decode_archive("H4sI\r\n AA==\n").unwrap(), [0x1f, 0x8b, 8, 0]);
        assert_eq!(decode_archive("H4s!").unwrap_err().to_string(), "it is not base64");
        assert!(decode_archive("bmFtZQ==").unwrap_err().to_string().contains("helm package"));
    }

    #[test]
    fn a_host_may_be_a_service() {
        let service = |repo: &str| source("web", repo).unwrap().service("own").map(|key| key.to_string());
        assert_eq!(service("http://museum:8080").unwrap(), "own/museum");
        assert_eq!(service("oci://museum.tools").unwrap(), "tools/museum");
        assert_eq!(service("http://museum.tools.svc.cluster.local").unwrap(), "tools/museum");
        assert_eq!([service("https://charts.example.com"), service("http://127.0.0.1")], [None, None]);
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn a_static_path_stays_in_its_folder(path in r"(a|\.|\.\.|/|%2e|%2F|%){0,8}") {
            if let Ok(path) = static_path(&path) {
                prop_assert!(path.is_relative() && path.iter().all(|part| part != ".."));
            }
        }
    }
}
