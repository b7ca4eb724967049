//! Go's `fmt.Sprintf` for the values of a template.

use tree::Value;

use super::data::Data;
use crate::formats::go_print;

/// Rust's formatting accepts no larger width or precision.
const MAX_WIDTH: usize = u16::MAX as usize - 1;

#[derive(Default)]
struct Directive<'f> {
    flags: &'f str,
    width: usize,
    aligns_left: bool,
    precision: Option<usize>,
    verb: char,
}

struct Cursor<'f> {
    format: &'f str,
    arguments: &'f [Data],
    next_argument: usize,
    /// Go reports unused arguments only if none was chosen by `[n]`.
    is_reordered: bool,
}

pub(super) fn format(format: &str, arguments: &[Data]) -> Vec<u8> {
    let mut cursor = Cursor { format, arguments, next_argument: 0, is_reordered: false };
    let mut out = Vec::new();
    while let Some((text, rest)) = cursor.format.split_once('%') {
        out.extend(text.bytes());
        cursor.format = rest;
        match cursor.directive() {
            None => out.extend(b"%!(NOVERB)"),
            Some(Directive { verb: '%', .. }) => out.push(b'%'),
            Some(directive) => match cursor.argument() {
                Some(argument) => directive.write(argument, &mut out),
                None if cursor.is_reordered => out.extend(format!("%!{}(BADINDEX)", directive.verb).bytes()),
                None => out.extend(format!("%!{}(MISSING)", directive.verb).bytes()),
            },
        }
    }
    out.extend(cursor.format.bytes());
    let unused = arguments.iter().skip(cursor.next_argument).map(with_type).collect::<Vec<_>>();
    if !unused.is_empty() && !cursor.is_reordered {
        out.extend(format!("%!(EXTRA {})", unused.join(", ")).bytes());
    }
    out
}

fn with_type(value: &Data) -> String {
    if value.is_nil() { "<nil>".into() } else { format!("{}={}", value.type_name(), value.to_text()) }
}

impl<'f> Cursor<'f> {
    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'f str {
        let taken;
        (taken, self.format) =
            self.format.split_at(self.format.find(|c| !belongs(c)).unwrap_or(self.format.len()));
        taken
    }

    fn accept(&mut self, symbol: char) -> bool {
        self.format.strip_prefix(symbol).map(|rest| self.format = rest).is_some()
    }

    fn argument(&mut self) -> Option<&'f Data> {
        self.arguments.get(self.next_argument).inspect(|_| self.next_argument += 1)
    }

    fn argument_index(&mut self) {
        if let Some((digits, rest)) = self.format.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            self.next_argument = digits.parse::<usize>().unwrap_or_default().wrapping_sub(1);
            (self.format, self.is_reordered) = (rest, true);
        }
    }

    fn number(&mut self) -> i64 {
        self.argument_index();
        match self.accept('*') {
            true => self.argument().and_then(Data::as_integer).unwrap_or_default(),
            false => self.take_while(|digit| digit.is_ascii_digit()).parse().unwrap_or_default(),
        }
    }

    fn directive(&mut self) -> Option<Directive<'f>> {
        let bounded = |number: i64| (number.unsigned_abs() as usize).min(MAX_WIDTH);
        let flags = self.take_while(|flag| "#0+- ".contains(flag));
        let width = self.number();
        let precision = self.accept('.').then(|| bounded(self.number()));
        self.argument_index();
        let verb = self.format.chars().next()?;
        self.accept(verb);
        Some(Directive {
            flags,
            width: bounded(width),
            aligns_left: width < 0 || flags.contains('-'),
            precision,
            verb,
        })
    }
}

impl Directive<'_> {
    fn has(&self, flag: char) -> bool {
        self.flags.contains(flag)
    }

    fn write(&self, value: &Data, out: &mut Vec<u8>) {
        match value {
            _ if self.verb == 'T' => self.pad("", value.type_name().as_bytes(), out),
            Data::Json(json) if self.verb == 'v' && self.has('#') && !json.is_null() => {
                self.pad("", go_print::to_go_syntax(json).as_bytes(), out);
            }
            Data::Json(Value::Array(items)) => {
                out.push(b'[');
                for (index, item) in items.iter().enumerate() {
                    out.extend((index > 0).then_some(b' '));
                    self.write_member(item, out);
                }
                out.push(b']');
            }
            Data::Json(Value::Object(fields)) => {
                out.extend(b"map[");
                for (index, (name, field)) in fields.iter().enumerate() {
                    out.extend((index > 0).then_some(b' '));
                    self.write_member(&Value::String(name.clone()), out);
                    out.push(b':');
                    self.write_member(field, out);
                }
                out.push(b']');
            }
            _ => match self.scalar(value) {
                Some((sign, text)) => self.pad(sign, &text, out),
                None if value.is_nil() => out.extend(format!("%!{}(<nil>)", self.verb).bytes()),
                None => {
                    out.extend(format!("%!{}({}=", self.verb, value.type_name()).bytes());
                    Directive { verb: 'v', ..*self }.write(value, out);
                    out.push(b')');
                }
            },
        }
    }

    fn write_member(&self, member: &Value, out: &mut Vec<u8>) {
        if member.is_null() { out.extend(b"<nil>") } else { self.write(&Data::Json(member.clone()), out) }
    }

    /// The sign and the rest, or `None` if the verb does not suit the type.
    fn scalar(&self, value: &Data) -> Option<(&'static str, Vec<u8>)> {
        let sign = |is_negative| match () {
            () if is_negative => "-",
            () if self.has('+') && self.verb != 'v' => "+",
            () if self.has(' ') => " ",
            () => "",
        };
        if let Some(integer) = value.as_integer() {
            Some((sign(integer < 0), self.integer(integer.unsigned_abs())?.into_bytes()))
        } else if let Some(float) = value.as_float() {
            Some((sign(float < 0.0), self.float(float.abs())?.into_bytes()))
        } else if let Some(bytes) = value.as_bytes() {
            Some(("", self.string(bytes)?))
        } else {
            (self.verb == 'v' || (self.verb == 't' && !value.is_nil()))
                .then(|| ("", value.printed().into_owned()))
        }
    }

    fn integer(&self, magnitude: u64) -> Option<String> {
        let character = || u32::try_from(magnitude).ok().and_then(char::from_u32).unwrap_or('\u{fffd}');
        let (prefix, digits) = match self.verb {
            'd' | 'v' => ("", magnitude.to_string()),
            'b' => ("0b", format!("{magnitude:b}")),
            'o' => ("0", format!("{magnitude:o}")),
            'x' => ("0x", format!("{magnitude:x}")),
            'X' => ("0X", format!("{magnitude:X}")),
            'O' => return Some(format!("0o{magnitude:o}")),
            'U' => return Some(format!("U+{magnitude:04X}")),
            'c' => return Some(character().into()),
            'q' => return Some(format!("'{}'", character().escape_debug())),
            _ => return None,
        };
        Some(format!("{}{digits:0>1$}", if self.has('#') { prefix } else { "" }, self.precision.unwrap_or(0)))
    }

    fn float(&self, magnitude: f64) -> Option<String> {
        let text = match self.verb {
            'f' | 'F' => format!("{magnitude:.0$}", self.precision.unwrap_or(6)),
            'e' | 'E' => go_print::scientific_float(magnitude, self.precision.or(Some(6))),
            'g' | 'G' | 'v' => go_print::general_float(magnitude, self.precision),
            _ => return None,
        };
        Some(if self.verb.is_ascii_uppercase() { text.to_ascii_uppercase() } else { text })
    }

    fn string(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let end = self.precision.and_then(|count| character_starts(bytes).nth(count));
        let bytes = &bytes[..end.unwrap_or(bytes.len())];
        let hexadecimal = || {
            let pairs: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            pairs.join(if self.has(' ') { " " } else { "" }).into_bytes()
        };
        match self.verb {
            's' | 'v' => Some(bytes.to_vec()),
            'q' => Some(go_compat::quote_bytes(bytes).into_bytes()),
            'x' => Some(hexadecimal()),
            'X' => Some(hexadecimal().to_ascii_uppercase()),
            _ => None,
        }
    }

    fn pad(&self, sign: &str, text: &[u8], out: &mut Vec<u8>) {
        let missing = self.width.saturating_sub(sign.len() + character_starts(text).count());
        let (before, zeros, after) = match (self.aligns_left, self.has('0')) {
            (true, _) => (0, 0, missing),
            (false, true) => (0, missing, 0),
            (false, false) => (missing, 0, 0),
        };
        out.extend(
            std::iter::repeat_n(b' ', before).chain(sign.bytes()).chain(std::iter::repeat_n(b'0', zeros)),
        );
        out.extend(text.iter().copied().chain(std::iter::repeat_n(b' ', after)));
    }
}

fn character_starts(text: &[u8]) -> impl Iterator<Item = usize> {
    text.iter().enumerate().filter(|(_, byte)| **byte & 0xc0 != 0x80).map(|(offset, _)| offset)
}
