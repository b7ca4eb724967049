//! Standard output and standard error.
//!
//! Standard output is buffered. It is flushed before each wait for the network, before each write to standard
//! error, and at exit. Call [`flush`] before sleeping, reading standard input or starting a program.

use std::borrow::Cow;
use std::io::{BufWriter, ErrorKind, IsTerminal as _, Stdout, Write};
use std::sync::{LazyLock, Mutex, PoisonError};

static STDOUT: LazyLock<Mutex<BufWriter<Stdout>>> =
    LazyLock::new(|| Mutex::new(BufWriter::with_capacity(64 << 10, std::io::stdout())));

/// What a shell reports for a program that SIGPIPE killed, as it does upstream's.
const BROKEN_PIPE_EXIT_CODE: i32 = 141;

macro_rules! out {
    ($($format:tt)*) => { $crate::output::write(format!($($format)*).as_bytes()) };
}

macro_rules! outln {
    () => { $crate::output::write(b"\n") };
    ($($format:tt)*) => { $crate::output::write((format!($($format)*) + "\n").as_bytes()) };
}

macro_rules! errln {
    ($($format:tt)*) => { $crate::output::write_error((format!($($format)*) + "\n").as_bytes()) };
}

pub(crate) use {errln, out, outln};

/// Exits if standard output cannot be written: the rest of the output would be lost.
fn with_stdout(operation: impl FnOnce(&mut BufWriter<Stdout>) -> std::io::Result<()>) {
    match operation(&mut STDOUT.lock().unwrap_or_else(PoisonError::into_inner)) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(BROKEN_PIPE_EXIT_CODE),
        Err(error) => {
            let _ =
                writeln!(std::io::stderr(), "error: write /dev/stdout: {}", crate::error::os_message(&error));
            std::process::exit(1);
        }
    }
}

pub fn write(bytes: &[u8]) {
    with_stdout(|stdout| stdout.write_all(bytes));
}

pub fn flush() {
    with_stdout(Write::flush);
}

pub fn write_error(bytes: &[u8]) {
    flush();
    // There is nowhere left to report a failure.
    let _ = std::io::stderr().write_all(bytes);
}

/// Prints `Warning: MESSAGE` on standard error, in color on a terminal.
pub fn warn(message: &str) {
    let colored = std::io::stderr().is_terminal()
        && std::env::var_os("NO_COLOR").is_none()
        && std::env::var_os("TERM").is_none_or(|terminal| terminal != "dumb");
    let label = if colored { "\x1b[33;1mWarning:\x1b[0m" } else { "Warning:" };
    errln!("{label} {message}");
}

/// Neutralizes the characters with which text from the server could control the terminal, as upstream does.
pub fn escape_terminal(text: &str) -> Cow<'_, str> {
    match memchr::memchr2(0x1b, b'\r', text.as_bytes()) {
        None => Cow::Borrowed(text),
        Some(_) => Cow::Owned(text.replace('\x1b', "^[").replace('\r', "\\r")),
    }
}
