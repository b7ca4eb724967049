//! The program of the life test's pods: `web`, `isolated`, `probe` or `database`.
//!
//! As PID 1 without a handler it ignores SIGTERM, so it serves until its grace period ends.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Mutex;

type Handler = fn(&str, &str) -> io::Result<String>;

fn main() -> io::Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("web") => serve(8080, |_, _| Ok("web".to_owned())),
        Some("database") => serve(5432, database),
        Some("isolated") => {
            std::thread::spawn(|| serve(9090, |_, _| Ok("secret".to_owned())));
            serve(9091, |_, _| Ok("isolated".to_owned()))
        }
        // The test's clients enter its network namespace.
        Some("probe") => loop {
            std::thread::park();
        },
        _ => Err(io::Error::other("give web, isolated, probe or database")),
    }
}

fn serve(port: u16, handler: Handler) -> io::Result<()> {
    for stream in TcpListener::bind(("0.0.0.0", port))?.incoming().flatten() {
        std::thread::spawn(move || respond(&stream, handler));
    }
    Ok(())
}

/// Serves HTTP requests without a body, until the client closes the connection.
fn respond(mut stream: &TcpStream, handler: Handler) -> io::Result<()> {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    loop {
        let head = Vec::from_iter(lines.by_ref().take_while(|line| !line.is_empty()));
        let mut words = head.first().into_iter().flat_map(|line| line.split(' '));
        let (Some(method), Some(path)) = (words.next(), words.next()) else { return Ok(()) };
        let (status, body) = match handler(method, path) {
            Ok(body) => ("200 OK", body),
            Err(error) => ("500 Internal Server Error", error.to_string()),
        };
        stream.write_all(
            format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes(),
        )?;
        if head.iter().any(|line| line.eq_ignore_ascii_case("connection: close")) {
            return Ok(());
        }
    }
}

/// A counter, which is the length of a file. `GET /` reads it, and `PUT /N` raises it from N - 1 to N.
fn database(method: &str, path: &str) -> io::Result<String> {
    static TRANSACTION: Mutex<()> = Mutex::new(());
    let _transaction = TRANSACTION.lock();
    let mut log = File::options().create(true).append(true).open("/data/log")?;
    // After a power cut, a file can be longer than the data that reached it.
    let value = fs::read("/data/log")?.iter().take_while(|byte| **byte == b'x').count();
    if method == "GET" {
        return Ok(value.to_string());
    }
    if path != format!("/{}", value + 1) {
        return Ok("conflict".to_owned());
    }
    log.set_len(value as u64)?;
    log.write_all(b"x")?;
    // A planted bug creates this file.
    if !Path::new("/data/no-fsync").exists() {
        log.sync_all()?;
        File::open("/data")?.sync_all()?;
    }
    Ok("written".to_owned())
}
