//! Go's formatting and parsing, where the tools' output must match upstream's.

pub(crate) use etcd::go::parse_duration;
pub(crate) use go_compat::{format_std_duration as duration, quote_bytes as quote, unquote};

/// Formats a size in bytes as `endpoint status` and `snapshot status` print it.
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

/// Parses an integer, with the error messages of Go's `strconv`.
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
    fn sizes() {
        for (bytes, text) in [(9, "9 B"), (20480, "20 kB"), (1_100_000, "1.1 MB"), (82_854_982, "83 MB")] {
            assert_eq!(size(bytes), text);
        }
        let sizes = [0, 9, 10, 999, 1000, 9949, 20_480, 38_305_792, 1_234_567_890, i64::MAX];
        let texts = ["0 B", "9 B", "10 B", "999 B", "1.0 kB", "9.9 kB", "20 kB", "38 MB", "1.2 GB", "9.2 EB"];
        assert_eq!(sizes.map(size), texts);
    }
}
