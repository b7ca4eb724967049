//! How Go writes and reads text, where it shows in upstream's settings and output.

use std::time::Duration;

/// As `%q` writes bytes.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' => out.push_str("\\\""),
                '\\' => out.push_str("\\\\"),
                '\x07' => out.push_str("\\a"),
                '\x08' => out.push_str("\\b"),
                '\x0c' => out.push_str("\\f"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                '\x0b' => out.push_str("\\v"),
                '\'' => out.push(c),
                c if c.escape_debug().count() == 1 => out.push(c),
                c if u32::from(c) < 0x80 => out.push_str(&format!("\\x{:02x}", u32::from(c))),
                c if u32::from(c) < 0x10000 => out.push_str(&format!("\\u{:04x}", u32::from(c))),
                c => out.push_str(&format!("\\U{:08x}", u32::from(c))),
            }
        }
        for byte in chunk.invalid() {
            out.push_str(&format!("\\x{byte:02x}"));
        }
    }
    out.push('"');
    out
}

/// Reads a string as Go's source has them, in `"` or `` ` ``, from the beginning of `text`; gives it with what follows.
pub(crate) fn unquote(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (first, mut rest) = text.split_first()?;
    let mut out = Vec::new();
    if *first == b'`' {
        let end = rest.iter().position(|byte| *byte == b'`')?;
        return Some((rest.get(..end)?.to_vec(), rest.get(end + 1..)?));
    }
    if *first != b'"' {
        return None;
    }
    loop {
        let (byte, after) = rest.split_first()?;
        rest = after;
        match byte {
            b'"' => return Some((out, rest)),
            b'\\' => {
                let (kind, after) = rest.split_first()?;
                rest = after;
                let mut number = |digits: usize, radix: u32| {
                    let text = std::str::from_utf8(rest.get(..digits)?).ok()?;
                    rest = rest.get(digits..)?;
                    u32::from_str_radix(text, radix).ok()
                };
                match kind {
                    b'a' => out.push(7),
                    b'b' => out.push(8),
                    b'f' => out.push(12),
                    b'n' => out.push(b'\n'),
                    b'r' => out.push(b'\r'),
                    b't' => out.push(b'\t'),
                    b'v' => out.push(11),
                    b'\\' | b'"' => out.push(*kind),
                    b'x' => out.push(u8::try_from(number(2, 16)?).ok()?),
                    b'u' | b'U' => {
                        let c = char::from_u32(number(if *kind == b'u' { 4 } else { 8 }, 16)?)?;
                        out.extend(c.to_string().bytes());
                    }
                    b'0'..=b'7' => {
                        rest = text_from(text, rest.len() + 1)?;
                        let text = std::str::from_utf8(rest.get(..3)?).ok()?;
                        rest = rest.get(3..)?;
                        out.push(u8::from_str_radix(text, 8).ok()?);
                    }
                    _ => return None,
                }
            }
            byte => out.push(*byte),
        }
    }
}

/// The last `len` bytes.
fn text_from(text: &[u8], len: usize) -> Option<&[u8]> {
    text.get(text.len().checked_sub(len)?..)
}

/// As `time.ParseDuration` reads it: `1m30s`, `1.5h`, `300ms`. Negative ones are none for us.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let fail = |what: &str| format!("time: {what} duration {}", quote(text.as_bytes()));
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    if rest.is_empty() || rest.starts_with('-') {
        return Err(fail("invalid"));
    }
    let mut total = Duration::ZERO;
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (number, after) = rest.split_at(end);
        let number: f64 = number.parse().map_err(|_| fail("invalid"))?;
        let end = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(end);
        let seconds = match unit {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            "" => return Err(fail("missing unit in")),
            unit => {
                let unit = quote(unit.as_bytes());
                return Err(fail(&format!("unknown unit {unit} in")));
            }
        };
        let part = Duration::try_from_secs_f64(number * seconds).map_err(|_| fail("invalid"))?;
        // Go's bound. Far beyond it, a deadline could not be worked out.
        let sum = total.checked_add(part).filter(|sum| i64::try_from(sum.as_nanos()).is_ok());
        total = sum.ok_or_else(|| fail("invalid"))?;
        rest = after;
    }
    Ok(total)
}

/// As `time.Duration` prints itself.
pub(crate) fn duration(time: Duration) -> String {
    let nanos = time.as_nanos();
    let scaled = |unit: u32, name: &str| {
        let text = format!("{:.*}", unit as usize, nanos as f64 / 10f64.powi(unit as i32));
        let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
        format!("{text}{name}")
    };
    match nanos {
        0 => "0s".into(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => scaled(3, "µs"),
        1_000_000..1_000_000_000 => scaled(6, "ms"),
        _ => {
            let whole = time.as_secs();
            let rest = Duration::new(whole % 60, time.subsec_nanos());
            let seconds = format!("{:.9}", rest.as_secs_f64());
            let seconds = format!("{}s", seconds.trim_end_matches('0').trim_end_matches('.'));
            match (whole / 3600, whole / 60 % 60) {
                (0, 0) => seconds,
                (0, minutes) => format!("{minutes}m{seconds}"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}"),
            }
        }
    }
}

/// A size in bytes as `endpoint status` and `snapshot status` show it.
pub(crate) fn size(bytes: i64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64;
    let mut units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"].into_iter();
    let mut unit = units.next().unwrap_or_default();
    while value >= 1000.0
        && let Some(next) = units.next()
    {
        value /= 1000.0;
        unit = next;
    }
    let value = (value * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// An integer in the words of `strconv` when it is none.
pub(crate) fn parse_int(text: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(text, radix).map_err(|error| number_error("ParseInt", text, &error))
}

pub(crate) fn parse_uint(text: &str, radix: u32) -> Result<u64, String> {
    u64::from_str_radix(text, radix).map_err(|error| number_error("ParseUint", text, &error))
}

fn number_error(function: &str, text: &str, error: &std::num::ParseIntError) -> String {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    let what = match error.kind() {
        PosOverflow | NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    format!("strconv.{function}: parsing {}: {what}", quote(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting() {
        let check = |bytes: &[u8], quoted: &str| {
            assert_eq!(quote(bytes), quoted);
            assert_eq!(unquote(quoted.as_bytes()), Some((bytes.to_vec(), &b""[..])), "{quoted}");
        };
        check(b"a b", r#""a b""#);
        check(b"\"\\'\n\t\x01\x7f", r#""\"\\'\n\t\x01\x7f""#);
        check("é\u{200b}".as_bytes(), "\"é\\u200b\"");
        check(b"\xff\0", r#""\xff\x00""#);
        assert_eq!(unquote(br#""\101\x41" rest"#), Some((b"AA".to_vec(), &b" rest"[..])));
        assert_eq!(unquote(b"`a\\n` 1"), Some((b"a\\n".to_vec(), &b" 1"[..])));
        for bad in ["", "a", "\"a", "\"\\q\"", "\"\\x1"] {
            assert_eq!(unquote(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn durations() {
        let check = |text: &str, nanos: u64, printed: &str| {
            let parsed = parse_duration(text).unwrap();
            assert_eq!(parsed, Duration::from_nanos(nanos), "{text}");
            assert_eq!(duration(parsed), printed);
        };
        check("0", 0, "0s");
        check("1500ns", 1500, "1.5µs");
        check("7373938ns", 7_373_938, "7.373938ms");
        check("1m30s", 90_000_000_000, "1m30s");
        check("1.5h", 5_400_000_000_000, "1h30m0s");
        check("2.5s", 2_500_000_000, "2.5s");
        check("300ms", 300_000_000, "300ms");
        check("1m0.5s", 60_500_000_000, "1m0.5s");
        assert_eq!(duration(Duration::new(7_325, 1)), "2h2m5.000000001s");
        for text in ["", "s", "-1s", "1s5", "1..2s", "soon", "2562048h"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        assert_eq!(parse_duration("5").unwrap_err(), r#"time: missing unit in duration "5""#);
        assert_eq!(parse_duration("5x").unwrap_err(), r#"time: unknown unit "x" in duration "5x""#);
    }

    #[test]
    fn sizes() {
        for (bytes, text) in [(9, "9 B"), (20480, "20 kB"), (1_100_000, "1.1 MB"), (82_854_982, "83 MB")] {
            assert_eq!(size(bytes), text);
        }
        let sizes = [0, 9, 10, 999, 1000, 9949, 20_480, 38_305_792, 1_234_567_890, i64::MAX];
        let texts = ["0 B", "9 B", "10 B", "999 B", "1.0 kB", "9.9 kB", "20 kB", "38 MB", "1.2 GB", "9.2 EB"];
        assert_eq!(sizes.map(size), texts);
    }
}
