//! A small HTTP server and client, with one request for each connection. The server can break its responses.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// A request or a response.
#[derive(Debug, Clone, Default)]
pub struct Message {
    /// `GET /path` or `HTTP/1.1 200 OK`.
    pub line: String,
    /// With names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
    /// Send only this much of the body.
    pub cut_at: Option<usize>,
    /// Then wait for the client to close the connection.
    pub stalls: bool,
}

impl Message {
    pub fn new(line: impl Into<String>, body: impl Into<Vec<u8>>) -> Message {
        Message { line: line.into(), body: body.into(), ..Message::default() }
    }

    pub fn status(code: u16) -> Message {
        Message::new(format!("HTTP/1.1 {code} Status"), "")
    }

    pub fn with(mut self, name: &str, value: &str) -> Message {
        self.headers.insert(name.into(), value.into());
        self
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// `None` if it is not HTTP, such as a TLS handshake.
    fn read(stream: &TcpStream, is_response: bool) -> Option<Message> {
        let mut input = BufReader::new(stream);
        input.fill_buf().ok()?.first().filter(|byte| byte.is_ascii_uppercase())?;
        let mut lines = input.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let mut message = Message::new(lines.next()?.trim_end_matches(" HTTP/1.1"), "");
        for line in lines {
            let (name, value) = line.split_once(": ")?;
            message.headers.insert(name.to_lowercase(), value.to_owned());
        }
        let length =
            if is_response { u64::MAX } else { message.header("content-length").parse().unwrap_or(0) };
        input.take(length).read_to_end(&mut message.body).ok()?;
        Some(message)
    }

    fn write(mut self, mut stream: &TcpStream) -> std::io::Result<()> {
        self.headers.entry("content-length".into()).or_insert(self.body.len().to_string());
        self.headers.insert("connection".into(), "close".into());
        let headers =
            String::from_iter(self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        self.body.truncate(self.cut_at.unwrap_or(usize::MAX));
        stream.write_all(&[format!("{}\r\n{headers}\r\n", self.line).into_bytes(), self.body].concat())?;
        if self.stalls { stream.read_to_end(&mut Vec::new()).map(drop) } else { Ok(()) }
    }

    /// Sends a request in HTTP/1.0, so that the response has no chunks.
    pub fn send(&self, address: &str) -> Message {
        let stream = TcpStream::connect(address).unwrap();
        let request = Message { line: format!("{} HTTP/1.0", self.line), ..self.clone() };
        request.with("host", address).write(&stream).unwrap();
        Message::read(&stream, true).unwrap()
    }
}

/// It runs until the test's process exits.
pub struct Server {
    pub address: String,
    requests: Arc<Mutex<Vec<Message>>>,
}

impl Server {
    pub fn start(respond: impl Fn(&Message) -> Message + Send + Sync + 'static) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Server { address: listener.local_addr().unwrap().to_string(), requests: Arc::default() };
        let requests = server.requests.clone();
        let serve = move |stream: TcpStream| {
            let Some(request) = Message::read(&stream, false) else { return };
            requests.lock().unwrap().push(request.clone());
            let _ = respond(&request).write(&stream);
        };
        let accept = move || {
            std::thread::scope(|scope| {
                for stream in listener.incoming().flatten() {
                    scope.spawn(|| serve(stream));
                }
            });
        };
        std::thread::Builder::new().spawn(accept).unwrap();
        server
    }

    /// The requests whose first line contains `part`.
    pub fn requests(&self, part: &str) -> Vec<Message> {
        self.requests.lock().unwrap().iter().filter(|request| request.line.contains(part)).cloned().collect()
    }
}
