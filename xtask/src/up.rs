//! `cargo xtask up`: installs the prerequisites, builds Corten, starts a cluster and deploys the sample.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::run::{command, output, root, run as execute, step};
use crate::{packages, sample};

const BINARY: &str = "target/quick/corten";
/// The host of the sample's Ingress.
const HOST: &str = "guestbook.localhost";

pub fn run(args: Vec<String>) -> Result<()> {
    let sample = !args.iter().any(|arg| arg == "--no-sample");
    let mut flags: Vec<String> = args.into_iter().filter(|arg| arg != "--no-sample").collect();
    if !flags.iter().any(|flag| flag == "--detach") {
        flags.push("--detach".to_owned());
    }
    let data = data_directory(&flags);

    ensure!(packages::is_root()?, "a cluster starts containers, so run this as root");
    let lists: &[_] =
        if sample { &[packages::BUILTIN_RUNTIME, packages::SAMPLE] } else { &[packages::BUILTIN_RUNTIME] };
    println!(
        "This builds Corten, which takes up to 25 minutes on two cores, and starts a cluster in {}.",
        data.display()
    );
    packages::announce(lists);
    step("packages", || packages::install(lists))?;
    step("build", || {
        let mut build = command("cargo", &["build", "--locked", "--profile", "quick", "-p", "corten"]);
        if sample {
            build.args(["-p", "guestbook"]);
        }
        execute(&mut build)
    })?;
    step("cluster", || execute(command(BINARY, &["up"]).args(&flags)))?;
    let api = Api::of(&data)?;
    let mut address = None;
    if sample {
        step("sample images", || import_images(&data))?;
        step("sample application", || api.apply_all())?;
        address = Some(step("sample responds", || api.wait_for_sample())?);
    }
    println!();
    if let Some(url) = &address {
        println!("The guestbook is at {url} and on node port 30080. Try next:");
    } else {
        println!("Try next:");
    }
    println!("  export KUBECONFIG={}", api.kubeconfig.display());
    println!("  {BINARY} kubectl get pods -A -o wide");
    if sample {
        println!("  {BINARY} kubectl -n guestbook scale deployment web --replicas 4");
        println!("  curl --noproxy '*' -d entry=hello {}", address.unwrap_or_default());
    }
    println!("  {BINARY} status --data-dir {}", data.display());
    println!("  {BINARY} down --data-dir {}           # --purge-all deletes all data", data.display());
    Ok(())
}

/// What `corten up` will use: its `--data-dir`, or its default.
fn data_directory(flags: &[String]) -> PathBuf {
    let mut flags = flags.iter();
    while let Some(flag) = flags.next() {
        if let Some(path) = flag.strip_prefix("--data-dir=") {
            return path.into();
        }
        if flag == "--data-dir"
            && let Some(path) = flags.next()
        {
            return path.into();
        }
    }
    "/var/lib/corten".into()
}

fn import_images(data: &Path) -> Result<()> {
    let directory = tempfile::tempdir().context("creating a temporary directory")?;
    for file in sample::write_images(&root().join("target/quick/guestbook"), directory.path())? {
        execute(command(BINARY, &["image", "import", "--data-dir"]).arg(data).arg(&file))?;
    }
    Ok(())
}

/// The cluster's API, through `corten kubectl`.
struct Api {
    data: PathBuf,
    kubeconfig: PathBuf,
}

impl Api {
    fn of(data: &Path) -> Result<Api> {
        let kubeconfig =
            settings(data)?["kubeconfig"].as_str().map_or_else(|| data.join("admin.conf"), PathBuf::from);
        Ok(Api { data: data.to_owned(), kubeconfig })
    }

    fn kubectl(&self, args: &[&str]) -> Result<String> {
        let mut kubectl = command(BINARY, &["kubectl", "--cache-dir=", "--kubeconfig"]);
        output(kubectl.arg(&self.kubeconfig).args(args))
    }

    fn get(&self, object: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.kubectl(&["get", "-n", "guestbook", object, "-o", "json"])?)?)
    }

    fn apply_all(&self) -> Result<()> {
        self.kubectl(&["apply", "-f", "examples/guestbook/manifests"]).map(drop)
    }

    /// Waits until the guestbook responds, and returns its URL: that of its Ingress, or of its cluster IP if
    /// the Ingress is switched off or its port is taken.
    fn wait_for_sample(&self) -> Result<String> {
        let service = self.get("service/web")?;
        let address = service["spec"]["clusterIP"].as_str().context("the Service web has no cluster IP")?;
        wait_for_page(&format!("{address}:80"))?;
        let ingress = self.get("ingress/web")?;
        if ingress["status"]["loadBalancer"]["ingress"].is_null() {
            println!("    its Ingress is not served: see kubectl -n guestbook describe ingress web");
            return Ok(format!("http://{address}/"));
        }
        let port = settings(&self.data)?["ingressHttpPort"].as_u64().unwrap_or(80);
        wait_for_page(&format!("127.0.0.1:{port}"))?;
        Ok(if port == 80 { format!("http://{HOST}/") } else { format!("http://{HOST}:{port}/") })
    }
}

fn settings(data: &Path) -> Result<Value> {
    Ok(serde_json::from_slice(&std::fs::read(data.join("cluster.json"))?)?)
}

fn wait_for_page(address: &str) -> Result<()> {
    let begin = Instant::now();
    loop {
        let problem = match get(address) {
            Ok(page) if page.contains("answered by web-") => return Ok(()),
            Ok(page) => page,
            Err(error) => error.to_string(),
        };
        if begin.elapsed() > Duration::from_secs(60) {
            bail!("http://{address}/ did not respond within 60 s; last error: {problem}");
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn get(address: &str) -> Result<String> {
    let timeout = Some(Duration::from_secs(2));
    let mut stream = TcpStream::connect_timeout(&address.parse()?, Duration::from_secs(2))?;
    stream.set_read_timeout(timeout)?;
    write!(stream, "GET / HTTP/1.0\r\nHost: {HOST}\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}
