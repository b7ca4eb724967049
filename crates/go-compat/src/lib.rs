//! Go's text forms, where they show in upstream's messages, flags and objects: quoted strings and durations.

mod duration;
pub mod pem;
mod quote;

pub use duration::{DurationError, format_duration, format_std_duration, parse_duration};
pub use quote::{is_print, quote, quote_bytes, quote_in_time_error, unquote};
