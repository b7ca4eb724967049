//! CPU time per proxied request beside nginx and Traefik, and per change of an Ingress.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{ROUNDS, kubectl, median, send};
use crate::bench::testbed::{Process, Testbed, cpu_seconds};
use crate::run::{command, output};

const REQUESTS: u32 = 100_000;
const CHANGES: u32 = 1000;
/// One process, and as many requests on a connection as the others allow.
const NGINX: &str = "daemon off; master_process off; pid /dev/null; error_log stderr; events {}
    http { access_log off; keepalive_requests 100000000;";
/// The headers that Corten and ingress-nginx add.
const NGINX_PROXY: &str = "proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection '';
    proxy_set_header Host $http_host; proxy_set_header X-Real-IP $remote_addr;
    proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Host $http_host;
    proxy_set_header X-Forwarded-Port $server_port; proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header X-Request-ID $request_id;";

/// A cluster with an Ingress, and an nginx behind it that responds with 1 KiB.
pub struct Setup<'a> {
    bed: &'a Testbed,
    /// For HTTP and HTTPS.
    pub ports: [u16; 2],
    backend: String,
    _backend: Process,
}

pub fn free_ports<const N: usize>() -> Result<[u16; N]> {
    let (mut ports, mut listeners) = ([0; N], Vec::new());
    for port in &mut ports {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        *port = listener.local_addr()?.port();
        listeners.push(listener);
    }
    Ok(ports)
}

fn nginx(bed: &Testbed, name: &str, servers: &str) -> Result<Process> {
    std::fs::write(bed.path(name), format!("{NGINX} {servers} }}"))?;
    Ok(Process::new(command("nginx", &["-c"]).arg(bed.path(name)).spawn().context("starting nginx")?))
}

/// An empty `host` stands for all.
fn ingress(name: &str, host: &str, path: &str) -> Value {
    let path = json!({"path": path, "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name},
        "spec": {"ingressClassName": "corten", "rules": [{"host": host, "http": {"paths": [path]}}]}})
}

/// Sends requests over 32 connections.
fn h2load(scheme: &str, port: u16, requests: u32, flags: &[&str]) -> Result<()> {
    let url = format!("{scheme}://127.0.0.1:{port}/");
    let report = output(command("h2load", flags).args(["-c32", "-n", &requests.to_string(), &url]))?;
    ensure!(
        report.contains(&format!("status codes: {requests} 2xx")),
        "requests to {url} have failed:\n{report}"
    );
    Ok(())
}

impl<'a> Setup<'a> {
    pub fn start(bed: &'a Testbed) -> Result<Setup<'a>> {
        let [http, https, port] = free_ports()?;
        bed.up_with(&[&format!("--ingress-http-port={http}"), &format!("--ingress-https-port={https}")])?;
        // The Ingress refuses backends on loopback.
        let address =
            kubectl(bed, &["get", "nodes", "-o", "jsonpath={.items[0].status.addresses[0].address}"])?;
        let backend = format!("{}:{port}", address.trim());
        let process = nginx(
            bed,
            "backend.conf",
            &format!("server {{ listen {backend}; return 200 {}; }}", "x".repeat(1024)),
        )?;
        let mut any = ingress("any", "", "/");
        // It opens the HTTPS port, with the default certificate.
        any["spec"]["tls"] = json!([{}]);
        any["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/ssl-redirect": "false"});
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
        let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
            "ports": [{"port": port}], "endpoints": [{"addresses": [address.trim()]}]});
        send(bed, "create", [service, slice, any])?;
        kubectl(bed, &["wait", "ingress/any", "--for=jsonpath={.status.loadBalancer.ingress}"])?;
        Ok(Setup { bed, ports: [http, https], backend, _backend: process })
    }

    /// HTTP/1.1 with and without TLS, HTTP/2, and uploads.
    pub fn train(&self) -> Result<()> {
        let ([http, https], body) = (self.ports, self.bed.path("body"));
        std::fs::write(&body, [b'x'; 1024])?;
        h2load("http", http, 20_000, &["--h1"])?;
        h2load("https", https, 20_000, &["--h1"])?;
        h2load("https", https, 20_000, &["-m4"])?;
        h2load("https", https, 5000, &["-d", &body.to_string_lossy()])
    }

    fn traefik(&self, program: &Path, [http, https]: [u16; 2]) -> Result<Process> {
        let mut router = json!({"rule": "PathPrefix(`/`)", "service": "web"});
        let plain = router.clone();
        router["tls"] = json!({});
        let service = json!({"loadBalancer": {"servers": [{"url": format!("http://{}", self.backend)}]}});
        let routes =
            json!({"http": {"routers": {"plain": plain, "tls": router}, "services": {"web": service}}});
        let file = self.bed.path("traefik.yaml");
        std::fs::write(&file, routes.to_string())?;
        let mut traefik = command(&program.to_string_lossy(), &["--global.checkNewVersion=false"]);
        traefik.args(
            [("a", http), ("b", https)]
                .map(|(name, port)| format!("--entryPoints.{name}.address=127.0.0.1:{port}")),
        );
        traefik
            .arg(format!("--providers.file.filename={}", file.display()))
            .env_clear()
            .stdout(Stdio::null());
        Ok(Process::new(traefik.spawn().context("starting Traefik")?))
    }

    pub fn compare(&self, traefik: Option<&Path>) -> Result<()> {
        let [http, https, other_http, other_https] = free_ports()?;
        let [certificate, key] =
            ["pki/apiserver.crt", "pki/apiserver.key"].map(|name| self.bed.path(name).display().to_string());
        let servers = format!(
            "upstream backend {{ server {}; keepalive 64; keepalive_requests 100000000; }}
             server {{ listen 127.0.0.1:{http}; listen 127.0.0.1:{https} ssl; ssl_protocols TLSv1.3;
                 ssl_certificate {certificate}; ssl_certificate_key {key}; location / {{ {NGINX_PROXY} }} }}",
            self.backend
        );
        let nginx = nginx(self.bed, "proxy.conf", &servers)?;
        let traefik = traefik.map(|program| self.traefik(program, [other_http, other_https])).transpose()?;
        let mut proxies =
            vec![("Corten", self.bed.traffic_pid()?, self.ports), ("nginx", nginx.id(), [http, https])];
        proxies.extend(traefik.as_ref().map(|process| ("Traefik", process.id(), [other_http, other_https])));
        std::thread::sleep(Duration::from_secs(5));
        for (index, scheme) in ["http", "https"].into_iter().enumerate() {
            let mut results = vec![Vec::new(); proxies.len()];
            for _ in 0..ROUNDS {
                for ((_, pid, ports), results) in proxies.iter().zip(&mut results) {
                    let before = cpu_seconds(*pid)?;
                    h2load(scheme, ports[index], REQUESTS, &["--h1"])?;
                    results.push((cpu_seconds(*pid)? - before) * 1e6 / f64::from(REQUESTS));
                }
            }
            let each = proxies
                .iter()
                .zip(results)
                .map(|((name, ..), results)| format!("{name} {:.1} µs", median(results)));
            println!("CPU time per request, {scheme}: {}", Vec::from_iter(each).join(", "));
        }
        Ok(())
    }

    /// The CPU time is that of both processes, and so includes the API server's.
    pub fn changes(&self) -> Result<()> {
        let numbered =
            |index: u32, path: &str| ingress(&format!("i{index}"), &format!("h{index}.test"), path);
        for (from, count) in [(0, 50), (50, 5000)] {
            send(self.bed, "create", (from..count).map(|index| numbered(index, "/")))?;
            kubectl(
                self.bed,
                &[
                    "wait",
                    &format!("ingress/i{}", count - 1),
                    "--for=jsonpath={.status.loadBalancer.ingress}",
                ],
            )?;
            let (pids, mut results) = ([self.bed.cluster_pid()?, self.bed.traffic_pid()?], Vec::new());
            let used = || pids.into_iter().map(cpu_seconds).sum::<Result<f64>>();
            let mut connection = BufReader::new(TcpStream::connect(("127.0.0.1", self.ports[0]))?);
            for round in 0..ROUNDS {
                let before = used()?;
                send(
                    self.bed,
                    "replace",
                    (0..CHANGES).map(|change| numbered(7, &format!("/{round}/{change}"))),
                )?;
                results.push((used()? - before) * 1e6 / f64::from(CHANGES));
                // The change reaches the proxy a moment after its response.
                std::thread::sleep(Duration::from_millis(200));
                write!(
                    connection.get_mut(),
                    "HEAD /{round}/{} HTTP/1.1\r\nHost: h8.test\r\n\r\n",
                    CHANGES - 1
                )?;
                let head = Vec::from_iter(
                    (&mut connection).lines().map_while(Result::ok).take_while(|line| !line.is_empty()),
                );
                ensure!(
                    head.first().is_some_and(|line| line.contains("200")),
                    "the open connection has got {head:?}"
                );
            }
            println!(
                "CPU time per change of one Ingress among {count}: {:.0} µs; the open connection works",
                median(results)
            );
        }
        Ok(())
    }
}
