//! Describes ConfigMaps and Secrets.

use tree::Value;

use super::description::{Description, METADATA};
use super::values::bytes;
use crate::object::ValueExt as _;

pub fn config_map(out: &mut Description, config_map: &Value) {
    out.lines(config_map, METADATA);
    out.push("\nData\n====");
    for (key, value) in config_map["data"].entries() {
        out.push(format_args!("{key}:\n----\n{}\n", value.text()));
    }
    out.push("\nBinaryData\n====");
    for (key, value) in config_map["binaryData"].entries() {
        out.push(format_args!("{key}: {} bytes", bytes(value).len()));
    }
    out.push("");
}

/// Shows only sizes, except for the token of a service account, which upstream shows too.
pub fn secret(out: &mut Description, secret: &Value) {
    out.lines(secret, METADATA);
    out.line(secret, "\nType:\t{type}\n\nData\n====");
    for (key, value) in secret["data"].entries() {
        if key == "token" && secret["type"] == "kubernetes.io/service-account-token" {
            out.push(format_args!("{key}:\t{}", String::from_utf8_lossy(&bytes(value))));
        } else {
            out.push(format_args!("{key}:\t{} bytes", bytes(value).len()));
        }
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::super::description::written;
    use super::*;

    #[test]
    fn only_a_service_account_token_is_revealed() {
        for (kind, expected) in [
            ("Opaque", "====\nother:\t2 bytes\ntoken:\t3 bytes\n"),
            ("kubernetes.io/service-account-token", "====\nother:\t2 bytes\ntoken:\tabc\n"),
        ] {
            let text = written(|out| {
                secret(out, &json!({"type": kind, "data": {"token": "YWJj", "other": "YWI="}}))
            });
            assert!(text.ends_with(expected), "{text}");
        }
    }
}
