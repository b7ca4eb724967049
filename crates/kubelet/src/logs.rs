//! Reads, filters and formats container logs in the CRI format (`TIME STREAM TAG TEXT`), and in Docker's
//! `json-file` format.

use std::borrow::Cow;
use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

use jiff::Timestamp;

/// The options of `PodLogOptions`, which select part of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    pub follow: bool,
    pub tail: Option<usize>,
    pub since: Option<Timestamp>,
    pub timestamps: bool,
    pub limit_bytes: Option<usize>,
    /// `stdout` or `stderr`; both when `None`.
    pub stream: Option<String>,
}

/// One line of a log file. `text` has no newline; if `partial`, the next record continues it.
#[derive(Debug, PartialEq, Eq)]
pub struct Line<'a> {
    pub time: &'a str,
    pub stream: &'a str,
    pub text: Cow<'a, [u8]>,
    pub partial: bool,
}

/// A line of Docker's `json-file` log driver. `log` lacks its newline if the next record continues it.
#[derive(serde::Deserialize)]
struct DockerRecord<'a> {
    #[serde(default)]
    log: String,
    stream: &'a str,
    time: &'a str,
}

fn parse_docker(line: &[u8]) -> Option<Line<'_>> {
    let DockerRecord { log, stream, time } = serde_json::from_slice(line).ok()?;
    let mut text = log.into_bytes();
    let partial = text.pop_if(|last| *last == b'\n').is_none();
    Some(Line { time, stream, text: text.into(), partial })
}

/// Parses a line without its newline. Returns `None` if it is not a valid log line.
pub fn parse(line: &[u8]) -> Option<Line<'_>> {
    if line.starts_with(b"{") {
        return parse_docker(line);
    }
    let mut parts = line.splitn(4, |b| *b == b' ');
    let time = std::str::from_utf8(parts.next()?).ok()?;
    let stream = std::str::from_utf8(parts.next()?).ok().filter(|s| matches!(*s, "stdout" | "stderr"))?;
    let tags = parts.next()?;
    let partial = tags.split(|b| *b == b':').next() == Some(b"P");
    Some(Line { time, stream, text: parts.next().unwrap_or_default().into(), partial })
}

/// Incrementally converts log file content to the output for a client.
#[derive(Debug)]
pub struct Formatter {
    options: Options,
    left: Option<usize>,
    /// An incomplete last line.
    rest: Vec<u8>,
    /// Whether the next text begins a line.
    begin: bool,
}

impl Formatter {
    pub fn new(options: Options) -> Formatter {
        Formatter { left: options.limit_bytes, options, rest: Vec::new(), begin: true }
    }

    /// Whether the byte limit has been reached.
    pub fn is_full(&self) -> bool {
        self.left == Some(0)
    }

    /// Formats more of the file.
    pub fn push(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.rest.extend_from_slice(bytes);
        let mut out = Vec::new();
        let rest = std::mem::take(&mut self.rest);
        let lines = rest.split_inclusive(|b| *b == b'\n');
        for line in lines {
            let Some(complete) = line.strip_suffix(b"\n") else {
                self.rest = line.to_vec();
                break;
            };
            self.line(complete, &mut out);
        }
        if let Some(left) = &mut self.left {
            out.truncate(*left);
            *left -= out.len();
        }
        out
    }

    fn line(&mut self, line: &[u8], out: &mut Vec<u8>) {
        let Some(line) = parse(line) else { return };
        if self.options.stream.as_deref().is_some_and(|s| s != line.stream) {
            return;
        }
        if let Some(since) = self.options.since
            && line.time.parse::<Timestamp>().is_ok_and(|t| t < since)
        {
            return;
        }
        if self.options.timestamps && self.begin {
            write_time(line.time, out);
            out.push(b' ');
        }
        out.extend_from_slice(&line.text);
        if !line.partial {
            out.push(b'\n');
        }
        self.begin = !line.partial;
    }
}

/// Writes an RFC 3339 timestamp with all nine fractional digits, as upstream. Runtimes omit trailing zeros,
/// and users cut and sort these lines by column.
fn write_time(time: &str, out: &mut Vec<u8>) {
    let (seconds, rest) = time.split_at_checked("2006-01-02T15:04:05".len()).unwrap_or((time, ""));
    let rest = rest.strip_prefix('.').unwrap_or(rest);
    let (fraction, zone) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
    let zone = if zone == "+00:00" { "Z" } else { zone };
    // Writing to a `Vec` cannot fail.
    let _ = write!(out, "{seconds}.{fraction:0<9.9}{zone}");
}

/// Selects the last `tail` lines of a log, or all of it. Without `follow`, the reader stops at the file's
/// current end, even if the container keeps writing.
///
/// # Errors
/// If the file cannot be read.
pub fn part(mut file: fs::File, options: &Options) -> io::Result<io::Take<fs::File>> {
    let length = file.metadata()?.len();
    let from = options.tail.map_or(Ok(0), |lines| tail_offset(&mut file, length, lines))?;
    file.seek(SeekFrom::Start(from))?;
    Ok(file.take(if options.follow { u64::MAX } else { length - from }))
}

/// The offset of the last `lines` complete lines within the file's first `length` bytes. A line that is split
/// into partial records counts once.
fn tail_offset(file: &mut (impl Read + Seek), length: u64, mut lines: usize) -> io::Result<u64> {
    const BLOCK: u64 = 64 << 10;
    /// Enough bytes of a record to include its tags.
    const HEAD: u64 = 128;
    /// Docker splits lines at 16 KiB, and escaping makes a record at most six times as long.
    const MAX_DOCKER_RECORD: u64 = 128 << 10;
    if lines == 0 {
        return Ok(length);
    }
    let (mut position, mut block) = (length, Vec::new());
    // The offset of the record after the current one, and the number of records seen. The very last record is
    // empty or incomplete.
    let (mut behind, mut records) = (length, 0_u64);
    while position > 0 {
        let step = position.min(BLOCK);
        position -= step;
        block.resize((step + HEAD).min(length - position) as usize, 0);
        file.seek(SeekFrom::Start(position))?;
        file.read_exact(&mut block)?;
        let starts = (1..=step as usize).rev().filter(|at| block[at - 1] == b'\n');
        for start in starts.chain((position == 0).then_some(0)) {
            let (mut record, mut whole) = (&block[start..], Vec::new());
            // Docker's records have no tags: the end of the text tells.
            if record.starts_with(b"{") && behind > position + block.len() as u64 {
                file.seek(SeekFrom::Start(position + start as u64))?;
                let size = (behind - position - start as u64).min(MAX_DOCKER_RECORD);
                file.by_ref().take(size).read_to_end(&mut whole)?;
                record = &whole;
            }
            let head = record.split(|byte| *byte == b'\n').next().unwrap_or_default();
            if records >= 2 && !parse(head).is_some_and(|line| line.partial) {
                lines -= 1;
                if lines == 0 {
                    return Ok(behind);
                }
            }
            (behind, records) = (position + start as u64, records + 1);
        }
    }
    Ok(0)
}

/// Reads the last bytes of a file whose size a container controls.
///
/// # Errors
/// If the file cannot be read, or is not a regular file.
pub fn end_of(path: &Path, bytes: usize) -> io::Result<Vec<u8>> {
    // With a subPath a pod can put a pipe or a device here. Opening it could block forever, or read the
    // node's disk.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    let (mut file, mut end) = (fs::File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(bytes as u64)))?;
    file.take(bytes as u64).read_to_end(&mut end)?;
    Ok(end)
}

/// The text of a log's last `lines` lines, limited to `bytes` bytes.
pub fn tail_text(path: &Path, lines: usize, bytes: usize) -> String {
    /// How much of the log is read: enough for several of the longest records that runtimes write.
    const MAX_READ: usize = 256 << 10;
    let end = end_of(path, MAX_READ).unwrap_or_default();
    let from = tail_offset(&mut io::Cursor::new(&end), end.len() as u64, lines).unwrap_or_default();
    let text = Formatter::new(Options::default()).push(&end[from as usize..]);
    // The whole buffer is the tail of one record.
    let text = if text.is_empty() && end.len() == MAX_READ { end } else { text };
    String::from_utf8_lossy(&text[text.len().saturating_sub(bytes)..]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "2024-01-01T00:00:01.5Z stdout F one\n2024-01-01T00:00:02Z stderr P tw\n2024-01-01T00:00:02Z stderr F o\n2024-01-01T00:00:03Z stdout F three\n";

    fn text(options: Options) -> String {
        let mut f = Formatter::new(options);
        // In two pieces, cut within a line.
        let mut out = f.push(&LOG.as_bytes()[..50]);
        out.extend(f.push(&LOG.as_bytes()[50..]));
        String::from_utf8(out).expect("utf-8")
    }

    #[test]
    fn the_tail_of_a_long_log_and_the_end_of_a_huge_file() {
        let log = LOG.repeat(2000) + "2024-01-01T00:00:04Z stdout F half";
        // Each round has three lines, and the blocks end anywhere in them.
        for rounds in (0..=2000).step_by(97).skip(1) {
            let from = tail_offset(&mut io::Cursor::new(&log), log.len() as u64, 3 * rounds).expect("a tail");
            assert_eq!(from as usize, (2000 - rounds) * LOG.len());
        }
        let mut file = tempfile::NamedTempFile::new().expect("a file");
        file.seek(SeekFrom::Start(1 << 40)).and_then(|_| file.write_all(b"the end")).expect("a hole");
        assert_eq!(end_of(file.path(), 3).expect("its end"), b"end");
    }

    #[test]
    fn selections() {
        let since = Some("2024-01-01T00:00:02Z".parse().expect("a time"));
        for (options, expect) in [
            (Options::default(), "one\ntwo\nthree\n"),
            (Options { since, ..Options::default() }, "two\nthree\n"),
            (Options { stream: Some("stderr".into()), ..Options::default() }, "two\n"),
            (Options { limit_bytes: Some(5), ..Options::default() }, "one\nt"),
            (
                Options { timestamps: true, ..Options::default() },
                "2024-01-01T00:00:01.500000000Z one\n2024-01-01T00:00:02.000000000Z two\n\
                 2024-01-01T00:00:03.000000000Z three\n",
            ),
        ] {
            assert_eq!(text(options.clone()), expect, "{options:?}");
        }
    }

    /// Written by Docker 28.5.2, except for the last lines: one with `log-opts` labels, and a damaged one.
    const DOCKER_LOG: &str = r#"{"log":"\u003ca\u003e é\n","stream":"stdout","time":"2027-01-04T16:18:24.68307693Z"}
{"log":"err\n","stream":"stderr","time":"2027-01-04T16:18:24.68326552Z"}
{"log":"la","stream":"stdout","time":"2027-01-04T16:18:24.687090715Z"}
{"log":"st\n","stream":"stdout","attrs":{"a":"b"},"time":"2027-01-04T16:18:24.691146364Z"}
{"log":"cut
"#;

    #[test]
    fn dockers_lines_are_read() {
        let since = Some("2027-01-04T16:18:24.685Z".parse().expect("a time"));
        for (options, expect) in [
            (Options::default(), "<a> é\nerr\nlast\n"),
            (Options { stream: Some("stderr".into()), ..Options::default() }, "err\n"),
            (
                Options { since, timestamps: true, ..Options::default() },
                "2027-01-04T16:18:24.687090715Z last\n",
            ),
        ] {
            let got = Formatter::new(options).push(DOCKER_LOG.as_bytes());
            assert_eq!(String::from_utf8_lossy(&got), expect);
        }
    }

    #[test]
    fn a_line_that_docker_has_split_counts_once() {
        let record =
            |text: &str| format!("{}\n", serde_json::json!({"log": text, "stream": "stdout", "time": "t"}));
        let line = record(&"x".repeat(16 << 10)).repeat(2) + &record("end\n");
        let log = line.repeat(9);
        for lines in 1..=9 {
            let from = tail_offset(&mut io::Cursor::new(&log), log.len() as u64, lines).expect("a tail");
            assert_eq!(from as usize, (9 - lines) * line.len());
        }
    }

    #[test]
    fn times_have_one_width() {
        for (time, expect) in [
            ("2024-01-01T00:00:01.0714693Z", "2024-01-01T00:00:01.071469300Z"),
            ("2024-01-01T00:00:01.123456789+00:00", "2024-01-01T00:00:01.123456789Z"),
            ("2024-01-01T00:00:01-07:00", "2024-01-01T00:00:01.000000000-07:00"),
        ] {
            let mut out = Vec::new();
            write_time(time, &mut out);
            assert_eq!(String::from_utf8_lossy(&out), expect);
        }
    }

    #[test]
    fn a_log_that_is_being_written() {
        for (follow, expect) in [(false, "three\n"), (true, "three\nfour\nfive\n")] {
            let mut log = tempfile::NamedTempFile::new().expect("a file");
            write!(log, "{LOG}2024-01-01T00:00:04Z stdout F fo").expect("write");
            let options = Options { tail: Some(1), follow, ..Options::default() };
            let mut part = part(log.reopen().expect("open"), &options).expect("a part");
            write!(log, "ur\n2024-01-01T00:00:05Z stdout F five\n").expect("write");
            let mut content = Vec::new();
            part.read_to_end(&mut content).expect("read");
            assert_eq!(String::from_utf8_lossy(&Formatter::new(options).push(&content)), expect);
        }
    }

    #[test]
    fn tails() {
        let dir = tempfile::tempdir().expect("tempdir");
        let path = dir.path().join("0.log");
        std::fs::write(&path, LOG).expect("write");
        for (lines, expect) in
            [(0, ""), (1, "three\n"), (2, "two\nthree\n"), (3, "one\ntwo\nthree\n"), (9, "one\ntwo\nthree\n")]
        {
            assert_eq!(tail_text(&path, lines, 100), expect, "{lines}");
        }
        assert_eq!(tail_text(&path, 9, 4), "ree\n");
        let long: String = (0..5000)
            .map(|i| format!("2024-01-01T00:00:03Z stdout F line {i} {}\n", "x".repeat(50)))
            .collect();
        std::fs::write(&path, long).expect("write");
        let got = tail_text(&path, 1500, 1 << 20);
        assert_eq!(got.lines().count(), 1500);
        assert!(got.starts_with("line 3500 "), "{}", &got[..20]);
    }

    #[test]
    fn neither_a_device_nor_a_pipe_is_opened() {
        assert!(end_of(Path::new("/dev/zero"), 3).is_err());
        let dir = tempfile::tempdir().expect("tempdir");
        let pipe = dir.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        assert!(end_of(&pipe, 3).is_err());
    }
}
