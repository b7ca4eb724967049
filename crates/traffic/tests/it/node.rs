//! A node's directories, its root process, a backend and clients.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ingress::model::{ListenPort, PortProtocol};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tasks::Tasks;
use traffic::{Config, Section, Traffic, entry};

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
pub const GOLDEN: &str = include_str!("../golden/traffic-1.json");

pub struct Node {
    pub directory: tempfile::TempDir,
    pub http: SocketAddr,
    pub backend: SocketAddr,
    pub access_log: Arc<Mutex<String>>,
    pub problem: Arc<Mutex<Option<String>>>,
}

/// Dropping it is like killing the root process.
pub struct Root {
    pub traffic: Traffic,
    tasks: Tasks,
    pub runtime: tokio::runtime::Runtime,
}

impl Root {
    pub fn stop(self) {
        self.tasks.shutdown().cancel();
        self.runtime.block_on(self.tasks.wait());
    }
}

impl Node {
    pub fn new() -> Node {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("data")).unwrap();
        // Below the ephemeral ports, which the clients of other tests take.
        let ports = (0..10_000).map(|step| 20_000 + ((std::process::id() * 37 + step) % 10_000) as u16);
        static TAKEN: Mutex<Vec<u16>> = Mutex::new(Vec::new());
        let mut taken = TAKEN.lock().unwrap();
        let mut free =
            ports.filter(|port| !taken.contains(port) && TcpListener::bind((LOOPBACK, *port)).is_ok());
        let http = SocketAddr::new(LOOPBACK, free.next().unwrap());
        taken.push(http.port());
        Node { directory, http, backend: backend(), access_log: Arc::default(), problem: Arc::default() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn start(&self) -> Root {
        self.start_with(env!("CARGO_BIN_EXE_traffic_process"))
    }

    pub fn start_with(&self, program: &str) -> Root {
        let (lines, problem) = (self.access_log.clone(), self.problem.clone());
        let config = Config {
            program: program.into(),
            arguments: Vec::new(),
            run_directory: self.path("run"),
            data_directory: self.path("data"),
            saved: self.path("data/traffic.json"),
            access_log: Arc::new(move |text| lines.lock().unwrap().push_str(text)),
            report_saving: Box::new(|reason| assert_eq!(reason, None)),
            report: Box::new(move |reason| *problem.lock().unwrap() = reason),
        };
        let _ = tracing_subscriber::fmt().with_writer(io::stderr).try_init();
        let (runtime, tasks) = (tokio::runtime::Runtime::new().unwrap(), Tasks::default());
        Root { traffic: runtime.block_on(Traffic::start(config, &tasks)), tasks, runtime }
    }

    /// The golden sample, with this node's ports.
    pub fn sample(&self) -> String {
        let port = |old: &str, new: SocketAddr| (old.to_owned(), new.port().to_string());
        let ports = [port("18080", self.http), port("18081", self.backend), port("18053", self.http)];
        let text = ports.iter().fold(GOLDEN.to_owned(), |text, (old, new)| text.replace(old, new));
        assert_ne!(text, GOLDEN);
        text
    }

    /// Publishes the sample's entries, as the controllers do, and opens the ports.
    pub fn configure(&self, root: &Root) -> SocketAddr {
        let sample: Value = serde_json::from_str(&self.sample()).unwrap();
        for section in [Section::Dns, Section::Ingress, Section::Node] {
            let entries =
                sample["configuration"]["sections"][json!(section).as_str().unwrap()].as_object().unwrap();
            root.traffic.publish(
                section,
                true,
                entries.iter().map(|(key, value)| entry(key, Some(value))).collect(),
            );
        }
        self.open_ports(root)
    }

    /// Returns the DNS's address.
    pub fn open_ports(&self, root: &Root) -> SocketAddr {
        let port = ListenPort { number: self.http.port(), protocol: PortProtocol::Http, has_ingresses: true };
        assert!(root.traffic.set_ingress_ports(LOOPBACK, &[port]).is_empty());
        root.traffic.dns_address().unwrap_or_else(|| root.traffic.listen_for_dns(LOOPBACK).unwrap())
    }

    /// The traffic processes that run.
    pub fn processes(&self) -> Vec<i32> {
        let runs = |pid: &i32| std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|it| !it.is_empty());
        self.control_sockets().into_iter().filter(runs).collect()
    }

    /// By process ID.
    pub fn control_sockets(&self) -> Vec<i32> {
        let names =
            std::fs::read_dir(self.path("run")).into_iter().flatten().map(|it| it.unwrap().file_name());
        names.filter_map(|name| name.to_str()?.strip_suffix(".sock")?.parse().ok()).collect()
    }

    /// Waits until there is one process, which is not `old`.
    pub fn successor_of(&self, old: i32) -> i32 {
        until("one new process runs", || matches!(self.processes()[..], [pid] if pid != old));
        self.processes()[0]
    }

    pub fn connect(&self) -> io::Result<Client> {
        let stream = TcpStream::connect(self.http)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        Ok(Client(BufReader::new(stream)))
    }

    pub fn serves(&self) -> bool {
        self.connect()
            .and_then(|mut client| client.get("/"))
            .is_ok_and(|head| head.starts_with("HTTP/1.1 200"))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.processes().into_iter().for_each(|pid| _ = kill(Pid::from_raw(pid), Signal::SIGKILL));
    }
}

pub struct Client(pub BufReader<TcpStream>);

impl Client {
    /// Returns the response's head. The path `/tunnel` asks for an upgrade.
    pub fn get(&mut self, path: &str) -> io::Result<String> {
        let upgrade = if path == "/tunnel" { "Connection: upgrade\r\nUpgrade: echo\r\n" } else { "" };
        self.0
            .get_mut()
            .write_all(format!("GET {path} HTTP/1.1\r\nHost: web.test\r\n{upgrade}\r\n").as_bytes())?;
        read_head(&mut self.0)
    }
}

fn read_head(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

/// Its responses are empty. After an upgrade it echoes.
#[expect(clippy::disallowed_methods, reason = "it must outlive the runtimes")]
fn backend() -> SocketAddr {
    let listener = TcpListener::bind((LOOPBACK, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let serve = |mut stream: TcpStream| {
        let mut reader = BufReader::new(stream.try_clone()?);
        while !read_head(&mut reader)?.starts_with("GET /tunnel") {
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")?;
        }
        stream
            .write_all(b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")?;
        io::copy(&mut reader.by_ref(), &mut stream)
    };
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|it| drop(std::thread::spawn(move || serve(it))))
    });
    address
}

/// Sends one query for the sample's Service, without a retry.
pub fn resolves(server: SocketAddr) -> bool {
    let socket = UdpSocket::bind((LOOPBACK, 0)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    socket.connect(server).unwrap();
    let query = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
    let mut response = [0; 512];
    socket.send(query).unwrap();
    socket.recv(&mut response).is_ok_and(|length| response[..length].ends_with(&[10, 43, 0, 7]))
}

pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..6000 {
        if condition() {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("it never happened that {what}");
}

pub fn signal(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).unwrap();
}
