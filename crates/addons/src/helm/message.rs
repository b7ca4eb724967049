//! Turns Helm's output into a message for a status, an event and the log.

use apimachinery::codec::yaml;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ordered::StableSort;
use tree::Value;
use url::Url;

use super::command::{self, one_line};
use super::inputs::Inputs;
use super::objects::HelmChart;

const MAX_CHARACTERS: usize = 1000;
/// A shorter text is no secret, and hiding it would make any message unreadable.
const MIN_SECRET: usize = 4;
/// A pod's status has only about this much of the end of a Job's output.
const CUT_OFF_BYTES: usize = 2000;

/// Helm's error. It can repeat a URL, or an object that the API server has rejected, so secrets are taken out.
pub fn of_failure(output: &str, chart: &HelmChart, inputs: &Inputs) -> String {
    let mut text = without_objects(&error_lines(output));
    let mut secrets = secrets(chart, inputs);
    secrets.retain(|secret| secret.len() >= MIN_SECRET);
    secrets.extend(Vec::from_iter(secrets.iter().map(|secret| STANDARD.encode(secret))));
    // One may be a part of another.
    secrets.stable_sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    for secret in secrets {
        text = text.replace(&secret, "***");
    }
    let text = Vec::from_iter(text.split_whitespace()).join(" ").replace(char::is_control, "");
    match text.char_indices().nth(MAX_CHARACTERS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Warnings come before the error. `helm repo update` prints the cause before it, indented.
fn error_lines(output: &str) -> String {
    let lines = Vec::from_iter(output.lines());
    let cause = lines.iter().position(|line| line.starts_with("...Unable to get an update"));
    let relevant = match (cause, lines.iter().position(|line| line.starts_with("Error: "))) {
        (Some(cause), _) if let Some(line) = lines.get(cause + 1) => {
            format!("reading the repository: {line}")
        }
        // The start of a repeated object is missing, so `without_objects` would not find it.
        (_, None) if output.len() >= CUT_OFF_BYTES => {
            let ends = ["}: ", "}\": ", "]\": "].map(|end| Some(output.rfind(end)? + end.len()));
            output[ends.into_iter().flatten().max().unwrap_or_default()..].to_owned()
        }
        (_, error) => lines[error.unwrap_or_default()..].join("\n"),
    };
    let prefixes = ["Error: ", "INSTALLATION FAILED: ", "UPGRADE FAILED: "];
    prefixes.into_iter().fold(relevant.as_str(), |text, prefix| text.trim_start_matches(prefix)).to_owned()
}

/// The API server repeats a patch or a pod template that it rejects, with the passwords in it, before the cause.
fn without_objects(mut text: &str) -> String {
    const MARK: &str = "Invalid value: ";
    let mut kept = String::new();
    while let Some((before, rest)) = text.split_once(MARK) {
        let (value, after) = rest.split_at(value_length(rest));
        kept.extend([before, MARK, if value.contains(['{', '[']) { "…" } else { value }]);
        text = after;
    }
    kept + text
}

/// Up to the first colon outside of quotes and brackets.
fn value_length(text: &str) -> usize {
    let (mut depth, mut is_quoted, mut is_escaped) = (0, false, false);
    for (index, c) in text.char_indices() {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            '{' | '[' => depth += 1,
            '}' | ']' => depth -= 1,
            ':' if depth <= 0 => return index,
            _ => {}
        }
    }
    text.len()
}

fn secrets(chart: &HelmChart, inputs: &Inputs) -> Vec<String> {
    let mut secrets = Vec::new();
    for url in [&chart.spec.chart, &chart.spec.repo].into_iter().filter_map(|text| Url::parse(text).ok()) {
        secrets.extend(command::url_login(&url).map(|(_, password)| password));
        secrets.extend(url.query().map(str::to_owned));
    }
    for secret in inputs.secrets.values() {
        for text in
            secret.0.keys().filter(|key| *key != "username").filter_map(|key| secret.text(key).ok()?)
        {
            add_scalars(&yaml::parse_file(&text, 0).unwrap_or_default(), &mut secrets);
            secrets.push(one_line(&text));
        }
    }
    secrets
}

fn add_scalars(value: &Value, scalars: &mut Vec<String>) {
    match value {
        Value::String(text) => scalars.push(text.to_string()),
        Value::Number(number) => scalars.push(number.to_string()),
        Value::Array(items) => items.iter().for_each(|item| add_scalars(item, scalars)),
        Value::Object(fields) => fields.values().for_each(|field| add_scalars(field, scalars)),
        Value::Null | Value::Bool(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::super::{inputs, objects};
    use super::*;

    #[test]
    fn a_message_is_one_short_line_without_secrets() {
        let chart = objects::example(json!({"chart": "https://ann:sesame@a.test/w.tgz?token=t0k"}));
        let secrets: [(_, _, &[u8]); 2] =
            [("s", "k", b"db: {keys: [hunter2]}"), ("l", "password", b"{p4ss\n")];
        let inputs = inputs::example(json!({}), &secrets);
        for (output, expected) in [
            ("level=WARN x\nError: UPGRADE FAILED: a\n\tb\x1b[2J\n", "a b[2J"),
            ("panic: x", "panic: x"),
            ("Error: hunter2 aHVudGVyMg== {p4ss sesame w.tgz?token=t0k", "*** *** *** *** w.tgz?***"),
            (
                "Hang tight\n...Unable to get an update from x:\n\t401 Unauthorized\nError: failed to update",
                "reading the repository: 401 Unauthorized",
            ),
            (
                r#"Error: patch: Invalid value: "{\"data\":{\"k\":\"czNjcmV0\"}}": illegal base64"#,
                "patch: Invalid value: …: illegal base64",
            ),
            (
                r#"Error: [a: Invalid value: "x:y": no, b: Invalid value: core.Spec{Env:"}: s3cret"}: immutable]"#,
                r#"[a: Invalid value: "x:y": no, b: Invalid value: …: immutable]"#,
            ),
            (&("s3cret".repeat(340) + "}: field is immutable"), "field is immutable"),
            (&"é".repeat(1001), &format!("{}…", "é".repeat(1000))),
        ] {
            assert_eq!(of_failure(output, &chart, &inputs), expected);
        }
    }
}
