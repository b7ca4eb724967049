//! Splits a file into documents as kubectl does: a YAML stream, or JSON values one after another.

use serde_json::value::RawValue;
use tree::Value;

use super::{json, yaml};

/// The documents that are not empty, up to the first syntax error, which names its line and column.
pub fn parse(bytes: &[u8]) -> (Vec<Value>, Option<String>) {
    let text = match yaml::text_of(bytes) {
        Ok(text) => text,
        Err(error) => return (Vec::new(), Some(error.to_string())),
    };
    let mut documents = Vec::new();
    let error = match text.trim_start().starts_with('{') {
        true => parse_json_stream(&text, &mut documents),
        false => parse_yaml_stream(&text, 0, &mut documents),
    };
    documents.retain(|document| !document.is_null());
    (documents, error.err())
}

fn parse_json_stream(text: &str, documents: &mut Vec<Value>) -> Result<(), String> {
    let mut stream = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    loop {
        let start = stream.byte_offset();
        let error = match stream.next() {
            None => return Ok(()),
            Some(Ok(raw)) => {
                documents.push(json::parse(raw.get().as_bytes()).map_err(|error| error.to_string())?.0);
                continue;
            }
            Some(Err(error)) => error,
        };
        let position = format!(" at line {} column {}", error.line(), error.column());
        let what = error.to_string().replace(&position, "");
        let message = format!("json: line {}, column {}: {what}", error.line(), error.column());
        // YAML can start with a brace too. After two documents without a separator, the file is JSON.
        let before = documents.len();
        if before > 1 {
            return Err(message);
        }
        let as_yaml = parse_yaml_stream(&text[start..], text[..start].matches('\n').count(), documents);
        let has_separator = text[start..].trim_start().starts_with("---");
        return as_yaml.map_err(
            |yaml_error| if has_separator || documents.len() > before { yaml_error } else { message },
        );
    }
}

/// `lines_before` is the number of lines of the file that come before `text`.
fn parse_yaml_stream(text: &str, lines_before: usize, documents: &mut Vec<Value>) -> Result<(), String> {
    let text = &*yaml::with_last_break(text);
    let mut parse = |document: &str, lines_before: usize| {
        let parsed = yaml::parse_file(document, lines_before);
        parsed
            .map(|value| documents.push(value))
            .map_err(|error| format!("error converting YAML to JSON: {error}"))
    };
    let (mut start, mut start_line, mut end) = (0, lines_before, 0);
    for (number, line) in (lines_before + 1..).zip(text.split_inclusive('\n')) {
        if let Some(rest) = line.strip_prefix("---").map(str::trim) {
            if !rest.is_empty() && !rest.starts_with('#') {
                return Err(format!("line {number}, column 4: invalid Yaml document separator: {rest}"));
            }
            parse(&text[start..end], start_line)?;
            (start, start_line) = (end + line.len(), number);
        }
        end += line.len();
    }
    parse(&text[start..], start_line)
}
