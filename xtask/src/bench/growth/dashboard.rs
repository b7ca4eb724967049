//! The dashboard's endpoints, as its page calls them.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::cluster::{Client, LARGE_NAMESPACE, SMALL_NAMESPACE, WEB_REPLICAS, curl, pod_sizes};
use super::inputs;
use super::run::Run;
use crate::bench::testbed::Process;

struct Dashboard {
    address: String,
    key: String,
    _process: Process,
}

impl Dashboard {
    fn sign_in(client: &Client) -> Result<Dashboard> {
        let mut child =
            client.command("dashboard --port 0").stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let (stdout, mut link) = (child.stdout.take().context("no output")?, String::new());
        let process = Process::new(child);
        BufReader::new(stdout).read_line(&mut link)?;
        let (origin, code) =
            link.trim().split_once("/#/?code=").context("the dashboard has printed no link")?;
        let address = origin.trim_start_matches("http://").to_owned();
        let mut dashboard = Dashboard { address, key: String::new(), _process: process };
        let session: Value =
            serde_json::from_str(&dashboard.call("sign-in", Some(json!({"secret": code})), 1)?)?;
        dashboard.key = session["key"].as_str().context("the dashboard has sent no key")?.to_owned();
        Ok(dashboard)
    }

    fn call(&self, endpoint: &str, body: Option<Value>, count: usize) -> Result<String> {
        let (origin, body) = (format!("Origin: http://{}", self.address), body.map(|body| body.to_string()));
        let mut flags = vec!["--oauth2-bearer", &self.key, "--header", &origin];
        flags.extend(body.iter().flat_map(|body| ["--json", body]));
        curl(&flags, &format!("http://{}/ui/{endpoint}", self.address), count)
    }

    /// The messages of a table's WebSocket, up to the first that contains `last`.
    fn table(&self, path: &str, last: &str) -> Result<String> {
        let Dashboard { address, key, .. } = self;
        let mut socket = TcpStream::connect(address)?;
        let request = format!(
            "GET /ui/table?path={path} HTTP/1.1\r\nHost: {address}\r\nOrigin: http://{address}\r\n\
             Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
             Sec-WebSocket-Key: Z3Jvd3RoIGJlbmNobWFyaw==\r\nSec-WebSocket-Protocol: stream, session.{key}\r\n\r\n"
        );
        socket.write_all(request.as_bytes())?;
        let (mut socket, mut messages) = (BufReader::new(socket), String::new());
        let head =
            Vec::from_iter((&mut socket).lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
        ensure!(head.first().is_some_and(|status| status.contains(" 101 ")), "the response is {head:?}");
        loop {
            let mut number = |bytes: u64| -> Result<u64> {
                (&mut socket).take(bytes).bytes().try_fold(0, |sum, byte| Ok(sum << 8 | u64::from(byte?)))
            };
            let length = match number(2)? & 0x7f {
                126 => number(2)?,
                127 => number(8)?,
                length => length,
            };
            let start = messages.len();
            ensure!(
                (&mut socket).take(length).read_to_string(&mut messages)? > 0,
                "the table ends: {messages:.500}"
            );
            if messages[start..].contains(last) {
                return Ok(messages);
            }
        }
    }
}

pub fn measure(run: &mut Run) -> Result<()> {
    const ROW: &str = "\"cells\":";
    const END: &str = "\"endsList\":true";
    let (client, pods) = Client::populated(run)?;
    let ((among, all), dashboard) = (pod_sizes(pods), Dashboard::sign_in(&client)?);
    let of_web = format!("/api/v1/namespaces/{LARGE_NAMESPACE}/pods%3FlabelSelector=app=web");
    for (feature, size, path, last, rows) in [
        ("the first rows of all pods", &among, "/api/v1/pods", ROW, 250),
        ("all rows of all pods", &all, "/api/v1/pods", END, pods),
        ("the pods of a Deployment", &among, &of_web, END, WEB_REPLICAS),
    ] {
        run.output(&format!("dashboard: {feature}"), size, || dashboard.table(path, last), (ROW, rows))?;
    }
    let yaml = format!("yaml?path=/apis/apps/v1/namespaces/{LARGE_NAMESPACE}/deployments/web");
    run.output(
        "dashboard: YAML, 50 times",
        &among,
        || dashboard.call(&yaml, None, 50),
        ("kind: Deployment", 100),
    )?;
    let place = (SMALL_NAMESPACE, "stray");
    client.create(&[inputs::service(place, "nothing")])?;
    for (feature, size, namespaces) in
        [("a small namespace", &among, json!([SMALL_NAMESPACE])), ("the cluster", &all, json!([]))]
    {
        let why = || dashboard.call("why", Some(json!({"namespaces": namespaces})), 1);
        run.output(&format!("dashboard: problems of {feature}"), size, why, ("SelectorMismatch", 1))?;
    }
    client.kubectl(&format!("delete -n {} service/{}", place.0, place.1)).map(drop)
}
