//! Go's `text/template` over JSON values, for `-o go-template`.

mod data;
mod execute;
mod functions;
mod lex;
mod parse;
mod printf;

use std::collections::HashMap;

use apimachinery::codec::json;
use tree::Value;

use super::go_print;
use crate::{Result, error, output};

/// The name that upstream gives the template. It appears in errors.
const ROOT_NAME: &str = "output";
/// Parsing and execution recurse, so the nesting of blocks, parentheses and template calls is bounded.
const MAX_DEPTH: usize = 200;

#[derive(Clone, Debug)]
pub struct GoTemplate {
    source: String,
    templates: HashMap<String, Vec<parse::Node>>,
    allow_missing_keys: bool,
}

impl GoTemplate {
    pub fn parse(text: &str, allow_missing_keys: bool) -> Result<GoTemplate> {
        let templates = parse::parse(text).map_err(|message| error!("{message}"))?;
        Ok(GoTemplate { source: text.into(), templates, allow_missing_keys })
    }

    /// The output as text. Use [`GoTemplate::print`] to keep bytes that are not UTF-8.
    pub fn execute(&self, data: &Value) -> Result<String> {
        let mut out = Vec::new();
        self.write(data, &mut out).map(|()| String::from_utf8_lossy(&out).into_owned())
    }

    /// Writes to standard output. On an error, upstream's debugging text follows what was written until then.
    pub fn print(&self, data: &Value) -> Result<()> {
        let mut out = Vec::new();
        let result = self.write(data, &mut out);
        output::write(&out);
        result
    }

    fn write(&self, data: &Value, out: &mut Vec<u8>) -> Result<()> {
        let Err(cause) = execute::execute(self, data, out) else { return Ok(()) };
        let source = &self.source;
        out.extend(
            format!(
                "Error executing template: {cause}. Printing more information for debugging the template:\n\
                 \ttemplate was:\n\t\t{source}\n\traw data was:\n\t\t"
            )
            .bytes(),
        );
        json::write_value(data, out);
        out.extend(
            format!("\n\tobject given to template engine was:\n\t\t{}\n\n", go_print::to_string(data))
                .bytes(),
        );
        Err(error!("error executing template {}: {cause}", go_compat::quote(source)))
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    fn render(template: &str, allow_missing_keys: bool) -> Result<Vec<u8>> {
        let data = json!({
            "items": [{"name": "a", "n": 1}, {"name": "b", "n": 2}],
            "labels": {"x": "1", "y.z": "2"}, "null": null, "ratio": 0.5, "secret": "/wA=",
        });
        let mut out = Vec::new();
        GoTemplate::parse(template, allow_missing_keys)?.write(&data, &mut out).map(|()| out)
    }

    #[test]
    fn templates_render() {
        for (template, expected) in [
            ("{{range.items}}{{.name}}:{{end}}", "a:b:"),
            ("{{.labels}} {{.items}}", "map[x:1 y.z:2] [map[n:1 name:a] map[n:2 name:b]]"),
            ("{{.absent.deeper}} {{.null}} {{index .labels \"q\"}}", "<no value> <no value> <no value>"),
            ("{{(index .items 1).name}}{{len .items}}{{index .labels `y.z`}}", "b22"),
            ("{{range $k, $v := .labels}}{{$k}}={{$v}},{{else}}none{{end}}", "x=1,y.z=2,"),
            ("{{range .absent}}x{{else}}none{{end}}", "none"),
            ("{{range .items}}{{if eq .n 3 1}}one{{else if gt .n 1}}more{{end}}{{end}}", "onemore"),
            ("{{$n := 0}}{{range .items}}{{$n = .n}}{{break}}{{end}}{{$n}}", "1"),
            ("a {{- /* note */ -}} b {{- 3 -}} c", "ab3c"),
            ("{{with .labels}}{{.x}}{{$.ratio}}{{end}}", "10.5"),
            ("{{or .absent \"default\"}} {{and .absent (len .absent)}}", "default <no value>"),
            ("{{define \"t\"}}<{{.}}>{{end}}{{template \"t\" .ratio}}", "<0.5>"),
            ("{{exists . \"items\" 1}} {{exists . \"items\" 2}} {{exists . \"null\"}}", "true false false"),
            (
                r#"{{printf "%-3s|%03d|%.2f|%q|%s|%d" "a" -7 .ratio "b" 1}}"#,
                r#"a  |-07|0.50|"b"|%!s(int=1)|%!d(MISSING)"#,
            ),
            ("{{slice \"abcd\" 1 3 | print 1 2}}{{println}}{{urlquery \"a b/\"}}", "1 2bc\na+b%2F"),
        ] {
            assert_eq!(String::from_utf8(render(template, true).unwrap()).unwrap(), expected, "{template}");
        }
    }

    #[test]
    fn decoded_bytes_are_written_unchanged() {
        assert_eq!(render("{{.secret | base64decode}}", true).unwrap(), [0xff, 0]);
    }

    #[test]
    fn errors_have_upstreams_texts() {
        let nested = format!("{{{{{}", "(".repeat(10_000));
        for (template, expected) in [
            ("{{.a", "output:1: unclosed action"),
            ("\n{{if .a}}", "output:2: unexpected EOF"),
            ("{{nope}}", r#"function "nope" not defined"#),
            ("{{.a}", "bad character U+007D '}'"),
            ("{{$x}}", r#"undefined variable "$x""#),
            (
                "{{.labels.q}}",
                r#"output:1:9: executing "output" at <.labels.q>: map has no entry for key "q""#,
            ),
            ("{{index .items 3}}", "at <index .items 3>: error calling index: index out of range: 3"),
            (r#"{{define "t"}}{{template "t"}}{{end}}{{template "t"}}"#, "maximum template depth (200)"),
            (&nested, "max expression depth exceeded"),
        ] {
            let message = render(template, false).unwrap_err().to_string();
            assert!(message.ends_with(expected), "{message}");
        }
    }
}
