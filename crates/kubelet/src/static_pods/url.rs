//! Static pods from `staticPodURL`: one Pod or a PodList, in YAML or JSON.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::percent;
use bytes::Bytes;
use client::{Access, HttpTransport, Transport as _};
use http::header::LOCATION;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt as _;
use tokio::sync::watch;
use tree::{Value, json};
use url::{Position, Url};

use super::{PodsByUid, is_namesake, manifests};
use crate::config::Config;
use crate::pod::spec;

pub const SOURCE: &str = "http";

/// These three limits are upstream's.
const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_BODY: usize = 10 << 20;
const MAX_REDIRECTS: usize = 10;

/// An HTTP or HTTPS URL. It prints without its user, password and query, which may be secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct ManifestUrl(Url);

impl FromStr for ManifestUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        url.map(ManifestUrl).ok_or("give a URL that starts with http:// or https://")
    }
}

impl fmt::Display for ManifestUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.0.origin().ascii_serialization(), self.0.path())
    }
}

impl fmt::Debug for ManifestUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Reads the URL at every `httpCheckFrequency`, and sends its pods. After a failure the pods stay.
pub async fn poll(url: &ManifestUrl, config: &Config, sender: watch::Sender<Option<PodsByUid>>) {
    let (mut last_body, mut last_error) = (None, None);
    loop {
        let read = async {
            let fetched = tokio::time::timeout(TIMEOUT, fetch(&url.0, &config.static_pod_url_header)).await;
            let body = fetched.map_err(|_| format!("no response within {} s", TIMEOUT.as_secs()))??;
            if last_body.as_ref() != Some(&body) {
                sender.send_replace(Some(parse(&body, &config.node_name)?));
                last_body = Some(body);
            } else {
                // Stale mirror pods may have been listed since.
                sender.send_modify(|_| {});
            }
            Ok::<(), String>(())
        };
        let error = read.await.err();
        if let Some(why) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(%url, "cannot read static pods from staticPodURL, keeping the current ones: {why}");
        }
        last_error = error;
        tokio::time::sleep(config.http_check_frequency).await;
    }
}

/// Redirects are followed only within the origin, since the headers may hold credentials.
async fn fetch(url: &Url, headers: &HeaderMap) -> Result<Bytes, String> {
    let decode = |text: &str| percent::decode(text, false);
    let basic = (decode(url.username()), decode(url.password().unwrap_or_default()));
    let access = Access {
        server: url.origin().ascii_serialization(),
        basic: Some(basic).filter(|(user, password)| !user.is_empty() || !password.is_empty()),
        ..Access::default()
    };
    let transport = HttpTransport::new(access.or_proxy_of_environment()).map_err(describe)?;
    let mut next = url.clone();
    for _ in 0..=MAX_REDIRECTS {
        let request = Request::get(&next[Position::BeforePath..Position::AfterQuery]).body(Bytes::new());
        let mut request = request.map_err(|error| error.to_string())?;
        *request.headers_mut() = headers.clone();
        let response = transport.send(request).await.map_err(describe)?;
        let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
        match (response.status(), location) {
            (StatusCode::OK, _) => return read_body(response.into_body()).await,
            (status, Some(location)) if status.is_redirection() => {
                let target = next.join(location).ok().filter(|target| target.origin() == url.origin());
                next = target.ok_or("it redirects to another server; give that server's URL")?;
            }
            (status, _) => return Err(format!("the response is {status}")),
        }
    }
    Err(format!("stopped after {MAX_REDIRECTS} redirects"))
}

async fn read_body(mut body: client::Body) -> Result<Bytes, String> {
    let mut all = Vec::new();
    while let Some(frame) = body.frame().await {
        all.extend_from_slice(&frame.map_err(|error| error.to_string())?.into_data().unwrap_or_default());
        if all.len() > MAX_BODY {
            return Err("a response may have at most 10 MiB".to_owned());
        }
    }
    Ok(all.into())
}

fn describe(error: client::TransportError) -> String {
    client::Error::from(error).chain()
}

/// As upstream, one invalid pod invalidates the whole response, and an empty one has no pods.
fn parse(body: &[u8], node_name: &str) -> Result<PodsByUid, String> {
    let mut pods = PodsByUid::new();
    if body.trim_ascii().is_empty() {
        return Ok(pods);
    }
    let (value, _) = apimachinery::codec::yaml::parse(body).map_err(|error| error.to_string())?;
    let is_list = value.get("kind").and_then(Value::as_str) == Some("PodList");
    let items = match value.get("items") {
        _ if !is_list => vec![value.clone()],
        None | Some(Value::Null) => Vec::new(),
        Some(items) => items.as_array().ok_or("items is not a list")?.to_vec(),
    };
    for (index, mut item) in items.into_iter().enumerate() {
        if is_list && item.as_object().is_some() && item.get("kind").is_none() {
            (item["apiVersion"], item["kind"]) = (json!("v1"), json!("Pod"));
        }
        // Each pod has its own hash, so that a change of one restarts no other.
        let text = item.to_string();
        let pod = manifests::static_pod(item, SOURCE, &text, node_name)
            .map_err(|why| format!("pod {}: {why}", index + 1))?;
        if pods.contains_key(spec::uid(&pod)) || pods.values().any(|other| is_namesake(other, &pod)) {
            return Err(format!("the name or UID of the pod {} occurs twice", spec::name(&pod)));
        }
        pods.insert(spec::uid(&pod).to_owned(), Arc::new(pod));
    }
    Ok(pods)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

    fn pod(name: &str) -> String {
        format!("{{metadata: {{name: {name}}}, spec: {{containers: [{{name: c, image: i}}]}}}}")
    }

    fn list(names: &[&str]) -> String {
        let items: Vec<String> = names.iter().map(|name| pod(name)).collect();
        format!("apiVersion: v1\nkind: PodList\nitems: [{}]", items.join(", "))
    }

    #[test]
    fn responses() {
        for (body, expect) in [
            (pod("a").replacen('{', "{apiVersion: v1, kind: Pod, ", 1), "[a-n]"),
            (list(&["a", "b"]), "[a-n b-n]"),
            (list(&[]), "[]"),
            ("{\"kind\": \"PodList\", \"items\": null}".into(), "[]"),
            ("\n".into(), "[]"),
            (list(&["a", "a"]), "occurs twice"),
            (list(&["a", "Not_Valid"]), "pod 2: it is invalid"),
            ("kind: PodList\nitems: 7".into(), "not a list"),
            ("kind: PodList\nitems: [7]".into(), "not a Pod"),
            ("<html>".into(), "not a Pod"),
        ] {
            let found = parse(body.as_bytes(), "n").map(|pods| {
                let mut names: Vec<&str> = pods.values().map(|pod| spec::name(pod)).collect();
                names.sort_unstable();
                format!("[{}]", names.join(" "))
            });
            let found = found.unwrap_or_else(|why| why);
            assert!(found.contains(expect), "{body}: {found}");
        }
    }

    #[test]
    fn a_pod_keeps_its_uid_when_another_changes() {
        let [alone, both] = [&["a"][..], &["b", "a"]].map(|it| parse(list(it).as_bytes(), "n").unwrap());
        assert!(alone.keys().all(|uid| both.contains_key(uid)));
        assert!(both.values().all(|pod| spec::annotation(pod, spec::CONFIG_SOURCE) == Some("http")));
    }

    #[test]
    fn a_url_prints_without_secrets() {
        let url: ManifestUrl = "https://user:secret@127.0.0.1:8/pods?token=secret".parse().unwrap();
        assert_eq!(format!("{url:?}"), "https://127.0.0.1:8/pods");
        assert!("file:///pods".parse::<ManifestUrl>().is_err() && "pods".parse::<ManifestUrl>().is_err());
    }

    /// The server echoes the request's head at `/echo`.
    #[tokio::test]
    async fn requests() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (mut stream, mut head) = (BufReader::new(stream), String::new());
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                let (status, body) = match head.split(' ').nth(1).unwrap() {
                    "/echo?a=b" => ("200 OK".to_owned(), head.clone()),
                    "/moved" => ("302 Found\r\nLocation: /echo?a=b".to_owned(), String::new()),
                    "/loop" => ("302 Found\r\nLocation: /loop".to_owned(), String::new()),
                    "/away" => (format!("302 Found\r\nLocation: https://{address}/"), String::new()),
                    "/large" => ("200 OK".to_owned(), " ".repeat(MAX_BODY + 1)),
                    _ => ("404 Not Found".to_owned(), String::new()),
                };
                let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\n\r\n{body}");
                let _ = stream.write_all(response.as_bytes()).await;
            }
        });
        let headers = HeaderMap::from_iter([("x-node".parse().unwrap(), "n".parse().unwrap())]);
        for (path, expect) in [
            ("/moved", "x-node: n"),
            ("/echo?a=b", "Basic YTpiQA=="),
            ("/loop", "10 redirects"),
            ("/away", "another server"),
            ("/large", "at most 10 MiB"),
            ("/none", "404 Not Found"),
        ] {
            let url = Url::parse(&format!("http://a:b%40@{address}{path}")).unwrap();
            let found = fetch(&url, &headers).await.map(|body| String::from_utf8_lossy(&body).into_owned());
            let found = found.unwrap_or_else(|why| why);
            assert!(found.contains(expect), "{path}: {found}");
        }
    }
}
