//! Where `-f` and `-k` read from: files, directories, URLs, standard input and kustomizations.

use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use client::{Access, HttpTransport, Transport as _};
use go_compat::quote;
use http::{Response, Uri, header};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use ordered::StableSort;

use crate::error::{os_message, path_error};
use crate::rest::{block_on, causes};
use crate::{Error, Result, error, fail, output};

const EXTENSIONS: [&str; 3] = [".json", ".yaml", ".yml"];
const DOWNLOAD_ATTEMPTS: usize = 3;
const MAX_REDIRECTS: usize = 10;

pub enum Source {
    Stdin,
    File(PathBuf),
    Url(String),
    Kustomization(String),
}

impl Source {
    pub fn name(&self) -> String {
        match self {
            Source::Stdin => "STDIN".to_owned(),
            Source::File(path) => path.display().to_string(),
            Source::Url(name) | Source::Kustomization(name) => name.clone(),
        }
    }

    pub fn read(&self) -> Result<Vec<u8>> {
        match self {
            Source::Stdin => {
                let mut bytes = Vec::new();
                std::io::stdin()
                    .read_to_end(&mut bytes)
                    .map_err(|error| path_error("read", "/dev/stdin", &error))?;
                Ok(bytes)
            }
            Source::File(path) => std::fs::read(path).map_err(|error| path_error("open", path, &error)),
            Source::Url(url) => download(url, usize::MAX).map(Vec::from),
            Source::Kustomization(target) => {
                Ok(kustomize::to_yaml(&build_kustomization(target, &Default::default())?).into_bytes())
            }
        }
    }
}

/// The sources that the flags name. A path that does not exist fails the command before anything is read.
pub fn expand(filenames: &[String], kustomization: &str, recursive: bool) -> Result<Vec<Source>> {
    if !kustomization.is_empty() {
        let conflicts = [
            (!filenames.is_empty(), "only one of -f or -k can be specified"),
            (recursive, "the -k flag can't be used with -f or -R"),
        ];
        Error::aggregate(conflicts.iter().filter(|(applies, _)| *applies).map(|(_, why)| error!("{why}")))?;
        return Ok(vec![Source::Kustomization(kustomization.to_owned())]);
    }
    let (mut sources, mut errors) = (Vec::new(), Vec::new());
    for name in filenames {
        if name == "-" {
            if sources.iter().any(|source| matches!(source, Source::Stdin)) {
                errors.push(error!("standard input cannot be used for multiple arguments"));
            }
            sources.push(Source::Stdin);
        } else if name.starts_with("http://") || name.starts_with("https://") {
            sources.push(Source::Url(name.clone()));
        } else {
            errors.extend(add_paths(name, recursive, &mut sources).err());
        }
    }
    Error::aggregate(errors)?;
    if sources.is_empty() && !filenames.is_empty() {
        fail!(
            "error reading [{}]: recognized file extensions are [{}]",
            filenames.join(" "),
            EXTENSIONS.join(" ")
        );
    }
    Ok(sources)
}

/// A name that is not a path is tried as a glob pattern.
fn add_paths(name: &str, recursive: bool, sources: &mut Vec<Source>) -> Result<()> {
    let paths: Vec<PathBuf> = match std::fs::metadata(name) {
        Ok(_) => vec![name.into()],
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let invalid = |_| error!("pattern {} is not valid: syntax error in pattern", quote(name));
            glob::glob(name).map_err(invalid)?.flatten().collect()
        }
        Err(error) => {
            fail!("the path {} cannot be accessed: stat {name}: {}", quote(name), os_message(&error))
        }
    };
    if paths.is_empty() {
        fail!("the path {} does not exist", quote(name));
    }
    for path in paths {
        match path.is_dir() {
            true => add_directory(&path, recursive, sources)
                .map_err(|error| error!("error reading {}: {error}", quote(name)))?,
            false => sources.push(Source::File(path)),
        }
    }
    Ok(())
}

/// In the order of the names. Symbolic links to directories are not followed.
fn add_directory(directory: &Path, recursive: bool, sources: &mut Vec<Source>) -> Result<()> {
    let entries = std::fs::read_dir(directory).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
    let mut entries = entries.map_err(|error| path_error("open", directory, &error))?;
    entries.stable_sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let path: PathBuf =
            entry.path().components().filter(|part| *part != std::path::Component::CurDir).collect();
        if entry.file_type()?.is_dir() {
            if recursive {
                add_directory(&path, recursive, sources)?;
            }
        } else if EXTENSIONS.iter().any(|extension| path.to_string_lossy().ends_with(extension)) {
            sources.push(Source::File(path));
        }
    }
    Ok(())
}

struct KustomizeHost;

impl kustomize::Host for KustomizeHost {
    fn allows_remote(&self) -> bool {
        true
    }

    fn download(&self, url: &str) -> Result<Vec<u8>, String> {
        download(url, kustomize::MAX_FILE_BYTES as usize).map(Vec::from).map_err(|error| error.to_string())
    }

    fn warn(&self, message: &str) {
        output::warn(message);
    }
}

pub fn build_kustomization(target: &str, options: &kustomize::Options) -> Result<Vec<tree::Value>> {
    kustomize::build(target, options, &KustomizeHost).map_err(|error| error!("{error}"))
}

/// Tries again after a connection error or a server error.
fn download(url: &str, max_bytes: usize) -> Result<Bytes> {
    let mut attempts = 1..DOWNLOAD_ATTEMPTS;
    loop {
        let result = block_on(follow_redirects(url, max_bytes));
        let is_transient = result.as_ref().map_or(true, |response| response.status().is_server_error());
        if is_transient && attempts.next().is_some() {
            std::thread::sleep(Duration::from_secs(1));
            continue;
        }
        let response = result.map_err(|cause| error!("Get {}: {cause}", quote(url)))?;
        return match response.status() {
            http::StatusCode::OK => {
                response.into_body().ok_or_else(|| error!("it is larger than {} MiB", max_bytes >> 20))
            }
            status => fail!(
                "unable to read URL {}, server reported {status}, status code={}",
                quote(url),
                status.as_u16()
            ),
        };
    }
}

/// The request has none of the cluster's credentials, and trusts the system's CAs. A body that is too large is
/// `None`.
async fn follow_redirects(url: &str, max_bytes: usize) -> Result<Response<Option<Bytes>>, String> {
    let mut url = url.to_owned();
    for _ in 0..=MAX_REDIRECTS {
        let uri: Uri = url.parse().map_err(|error| causes(&error))?;
        let (Some(scheme @ ("http" | "https")), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err(format!("unsupported URL {}", quote(&url)));
        };
        let server = format!("{scheme}://{authority}");
        let access =
            Access { server: server.clone(), ..Access::default() }.by_url().or_proxy_of_environment();
        let transport = HttpTransport::new(access).map_err(|error| causes(&error))?;
        let request = http::Request::get(uri.path_and_query().map_or("/", |path| path.as_str()));
        let request = request
            .header(header::USER_AGENT, "kubectl")
            .body(Bytes::new())
            .map_err(|error| causes(&error))?;
        let (head, body) = transport.send(request).await.map_err(|error| causes(&error))?.into_parts();
        match head.headers.get(header::LOCATION).and_then(|location| location.to_str().ok()) {
            Some(location) if head.status.is_redirection() => url = resolve(&server, uri.path(), location),
            _ => {
                let body = match Limited::new(body, max_bytes).collect().await {
                    Err(error) if error.is::<LengthLimitError>() => None,
                    collected => Some(collected.map_err(|error| causes(&*error))?.to_bytes()),
                };
                return Ok(Response::from_parts(head, body));
            }
        }
    }
    Err(format!("stopped after {MAX_REDIRECTS} redirects"))
}

/// The absolute URL of a `Location` header.
fn resolve(server: &str, path: &str, location: &str) -> String {
    if location.split('/').next().is_some_and(|first| first.ends_with(':')) {
        location.to_owned()
    } else if location.starts_with("//") {
        format!("{}{location}", server.split('/').next().unwrap_or_default())
    } else if location.starts_with('/') {
        format!("{server}{location}")
    } else {
        format!("{server}{}/{location}", path.rsplit_once('/').map_or("", |(directory, _)| directory))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    #[test]
    fn a_download_ends_at_its_limit() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/a.yaml", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            assert_ne!(stream.read(&mut [0; 1024]).unwrap(), 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            while stream.write_all(&[b'#'; 1 << 16]).is_ok() {}
        });
        assert!(super::download(&url, 1 << 20).unwrap_err().to_string().ends_with("larger than 1 MiB"));
    }

    #[test]
    fn locations_are_resolved_against_the_request() {
        for (location, expected) in [
            ("http://other/x", "http://other/x"),
            ("//other/x", "https://other/x"),
            ("/x?from=http://a", "https://host/x?from=http://a"),
            ("x.yaml", "https://host/a/x.yaml"),
        ] {
            assert_eq!(super::resolve("https://host", "/a/b.yaml", location), expected);
        }
    }
}
