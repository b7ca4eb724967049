//! Logging: plain or JSON lines on standard error, or plain lines in a file when detached. `CORTEN_LOG`
//! overrides the level, in tracing's filter syntax.
//!
//! A thread of its own writes the lines. The process must call [`flush`] before it exits or replaces itself.

mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::panic::PanicHookInfo;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, Result};
use linux::log_file;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::{JsonFields as JsonSpanFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormattedFields};
use tracing_subscriber::registry::{LookupSpan, Scope};

pub use queue::LogQueue;

/// The size at which the log file is rotated.
pub const MAX_FILE_SIZE: u64 = 10 << 20;
/// How long the process waits for a log that takes no line: at its exit, and at a panic.
const EXIT_STALL_TIMEOUT: Duration = Duration::from_secs(5);
const PANIC_STALL_TIMEOUT: Duration = Duration::from_millis(500);

static QUEUE: OnceLock<LogQueue> = OnceLock::new();

/// Maps upstream's `-v` levels approximately: 0 and 1 are info, and the rest debug. From 10 on, the scheduler
/// logs the scores of nodes.
pub fn level(verbosity: u8) -> &'static str {
    match verbosity {
        0 | 1 => "info",
        2..=9 => "debug,scheduler::scores=off",
        _ => "debug",
    }
}

/// Starts logging for the whole process. `default` is a filter such as `info`.
pub fn start(default: &str, file: Option<&Path>) -> Result<()> {
    start_as(Format::Text, default, file)
}

/// As [`start`]. `format` applies to standard error.
pub fn start_as(format: Format, default: &str, file: Option<&Path>) -> Result<()> {
    let filter = EnvFilter::try_from_env("CORTEN_LOG").unwrap_or_else(|_| {
        // Libraries log only warnings. rustls's warning about an IP address in SNI is silenced, since many
        // clients send one.
        EnvFilter::new(format!("{default},hyper=warn,rustls=warn,rustls::msgs::handshake=error,h2=warn,tower=warn,hickory_proto=warn"))
    });
    let report =
        |lines| tracing::warn!(lines, "log lines were dropped, because the log was stalled or too slow");
    let queue = match file.map(Path::to_owned).or_else(file_of_standard_error) {
        Some(path) => RotatingLog::open(&path, MAX_FILE_SIZE)
            .and_then(|file| LogQueue::start(file, report))
            .with_context(|| format!("opening the log {}", path.display()))?,
        None => LogQueue::start(io::stderr(), report).context("starting the log's thread")?,
    };
    let queue = QUEUE.get_or_init(|| queue);
    // Internal errors would go to `eprintln!`, which can block or panic.
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_target(true)
        .log_internal_errors(false)
        .with_writer(|| queue.clone());
    if file.is_none() && format == Format::Json {
        subscriber.fmt_fields(JsonSpanFields::new()).event_format(JsonLines).init();
    } else {
        subscriber.with_ansi(file.is_none() && io::stderr().is_terminal()).init();
    }
    Ok(())
}

/// Waits until the lines so far are written, unless the log is stalled.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.wait_until_written(EXIT_STALL_TIMEOUT);
    }
}

/// For the panic hook. Returns false if logging has not started.
pub fn log_panic(panic: &PanicHookInfo<'_>) -> bool {
    let Some(queue) = QUEUE.get() else { return false };
    let mut text = format!("thread '{}' {panic}\n", std::thread::current().name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("stack backtrace:\n{backtrace}");
    }
    queue.push(text.as_bytes());
    // The process may abort next.
    queue.wait_until_written(PANIC_STALL_TIMEOUT);
    true
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    Text,
    Json,
}

/// Upstream's JSON format: `ts` in milliseconds, `caller`, `msg`, the fields of the event and of its
/// spans, and `v` except for errors.
struct JsonLines;

struct JsonFields(serde_json::Map<String, serde_json::Value>);

impl Visit for JsonFields {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let name = if field.name() == "message" { "msg" } else { field.name() };
        self.0.insert(name.to_owned(), value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, JsonSpanFields> for JsonLines {
    fn format_event(
        &self,
        context: &FmtContext<'_, S, JsonSpanFields>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        let mut fields = JsonFields(serde_json::Map::new());
        for span in context.event_scope().into_iter().flat_map(Scope::from_root) {
            let extensions = span.extensions();
            let text = extensions.get::<FormattedFields<JsonSpanFields>>().map_or("", |text| text.as_str());
            fields.0.append(&mut serde_json::from_str(text).unwrap_or_default());
        }
        event.record(&mut fields);
        let (mut line, metadata) = (fields.0, event.metadata());
        line.insert("ts".into(), (jiff::Timestamp::now().as_microsecond() as f64 / 1000.0).into());
        line.insert("caller".into(), metadata.target().into());
        let verbosity = match *metadata.level() {
            Level::ERROR => None,
            Level::DEBUG => Some(2),
            _ => Some(0),
        };
        line.extend(verbosity.map(|v: u8| ("v".into(), v.into())));
        writeln!(writer, "{}", serde_json::Value::Object(line))
    }
}

/// A log whose lines move to `NAME.1` when it is full. It is not renamed: standard error appends to the same file.
pub struct RotatingLog {
    file: File,
    older: PathBuf,
    largest: u64,
}

impl RotatingLog {
    pub fn open(path: &Path, largest: u64) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        Ok(Self { file, older: path.with_added_extension("1"), largest })
    }
}

impl Write for RotatingLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // A rotation fails while the process has no descriptor left, and the lines then say why.
        let has_failed = log_file::rotate(&self.file, Some(&self.older), self.largest).is_err();
        if has_failed && self.file.metadata()?.len() >= self.largest.saturating_mul(2) {
            self.file.set_len(0)?;
        }
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// The file behind standard error, if the program that has started this one asks for its rotation. A program that
/// only inherits the variable has another standard error.
fn file_of_standard_error() -> Option<PathBuf> {
    let path = std::fs::canonicalize(std::env::var_os(log_file::PATH_VARIABLE)?).ok()?;
    std::fs::read_link("/proc/self/fd/2").ok().filter(|target| *target == path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_json_line_has_the_fields_of_its_spans() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().fmt_fields(JsonSpanFields::new()).event_format(JsonLines);
        tracing::subscriber::with_default(subscriber.with_writer(file.reopen().unwrap()).finish(), || {
            let _reconcile =
                tracing::error_span!("reconcile", object = %"default/web", verb = "outer").entered();
            let _request = tracing::error_span!("request", verb = "get").entered();
            tracing::warn!(code = 7, "failed");
        });
        let line: serde_json::Value = serde_json::from_reader(file).unwrap();
        let fields = ["object", "verb", "code", "msg"].map(|name| line[name].to_string());
        assert_eq!(fields.join(" "), r#""default/web" "get" 7 "failed""#);
    }

    #[test]
    fn a_log_that_cannot_be_rotated_takes_lines_and_still_has_a_limit() {
        use nix::fcntl::{FcntlArg, SealFlag, fcntl};
        use nix::sys::memfd::{MFdFlags, memfd_create};
        // It cannot shrink, so the attempt to empty it shows as an error.
        let file = File::from(memfd_create("log", MFdFlags::MFD_ALLOW_SEALING).unwrap());
        fcntl(&file, FcntlArg::F_ADD_SEALS(SealFlag::F_SEAL_SHRINK)).unwrap();
        let mut log = RotatingLog { file, older: "/nonexistent/a.log.1".into(), largest: 4 };
        let results = ["one\n", "two\n", "three\n"].map(|line| log.write_all(line.as_bytes()).is_ok());
        assert_eq!(results, [true, true, false]);
    }

    #[test]
    fn a_full_log_is_rotated_under_standard_error() {
        let directory = tempfile::tempdir().unwrap();
        let read = |name: &str| std::fs::read_to_string(directory.path().join(name)).unwrap();
        let path = directory.path().join("a.log");
        let mut log = RotatingLog::open(&path, 4).unwrap();
        let mut errors = File::options().append(true).open(&path).unwrap();
        for line in ["one\n", "two\n", "three\n"] {
            log.write_all(line.as_bytes()).unwrap();
        }
        errors.write_all(b"end").unwrap();
        assert_eq!([read("a.log.1"), read("a.log")], ["two\n", "three\nend"]);
    }
}
