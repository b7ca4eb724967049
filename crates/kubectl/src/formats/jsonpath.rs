//! JSONPath templates in the dialect of client-go: `-o jsonpath`, custom columns, `--sort-by` and `wait --for`.

use apimachinery::codec::json;
use apimachinery::jsonpath::{JsonPath, Search};
use tree::Value;

use super::go_print;
use crate::printer::to_indented_json;
use crate::{Result, error, fail};

/// Ranges recurse, so their nesting is bounded.
const MAX_DEPTH: usize = 100;

#[derive(Clone, Debug)]
pub struct JsonPathTemplate {
    source: String,
    actions: Vec<JsonPath>,
    allow_missing_keys: bool,
}

/// Turns `a.b`, `.a.b`, `{a.b}` and `{.a.b}` into `{.a.b}`.
pub fn relaxed_expression(text: &str) -> Result<String> {
    if text.is_empty() {
        return Ok(String::new());
    }
    let path = text.strip_prefix('{').and_then(|inside| inside.strip_suffix('}')).unwrap_or(text);
    if path.is_empty() || path.contains(['{', '}']) {
        fail!(
            "unexpected path string, expected a 'name1.name2' or '.name1.name2' or '{{name1.name2}}' or '{{.name1.name2}}'"
        );
    }
    Ok(format!("{{.{}}}", path.strip_prefix('.').filter(|rest| !rest.is_empty()).unwrap_or(path)))
}

impl JsonPathTemplate {
    pub fn parse(text: &str, allow_missing_keys: bool) -> Result<JsonPathTemplate> {
        let actions = JsonPath::parse_template(text).map_err(|error| error!("{error}"))?;
        Ok(JsonPathTemplate { source: text.into(), actions, allow_missing_keys })
    }

    /// What each action and each piece of text yields, in the order of output.
    pub fn find(&self, data: &Value) -> Result<Vec<Vec<Value>>> {
        let mut results = Vec::new();
        self.run(0, data, 0, &mut results)?;
        Ok(results)
    }

    /// `-o jsonpath`: collections as compact JSON, other values as text, separated by spaces.
    pub fn execute(&self, data: &Value) -> Result<String> {
        let mut out = Vec::new();
        for values in self.find_for_output(data)? {
            for (index, value) in values.iter().enumerate() {
                out.extend((index > 0).then_some(b' '));
                match value {
                    Value::Null | Value::Array(_) | Value::Object(_) => json::write_value(value, &mut out),
                    _ => out.extend(go_print::to_string(value).bytes()),
                }
            }
        }
        Ok(String::from_utf8_lossy(&out).into_owned())
    }

    /// `-o jsonpath-as-json`: an indented JSON list for each action.
    pub fn execute_as_json(&self, data: &Value) -> Result<String> {
        let lists = self.find_for_output(data)?.into_iter().map(Value::from);
        Ok(lists.map(|list| to_indented_json(&list)).collect())
    }

    fn find_for_output(&self, data: &Value) -> Result<Vec<Vec<Value>>> {
        self.find(data).map_err(|cause| {
            error!(
                "error executing jsonpath {}: Error executing template: {cause}. Printing more information for \
                 debugging the template:\n\ttemplate was:\n\t\t{}\n\tobject given to jsonpath engine was:\n\t\t{}\n\n\n",
                go_compat::quote(&self.source),
                self.source,
                go_print::to_go_syntax(data)
            )
        })
    }

    /// Runs the actions from `next` on, inside `depth` ranges. Returns the position after the `end` that stopped it.
    fn run(
        &self,
        mut next: usize,
        data: &Value,
        depth: usize,
        results: &mut Vec<Vec<Value>>,
    ) -> Result<Option<usize>> {
        if depth > MAX_DEPTH {
            fail!("ranges are nested too deeply");
        }
        while let Some(action) = self.actions.get(next) {
            next += 1;
            if action.has_keyword("end") {
                return if depth > 0 { Ok(Some(next)) } else { Err(error!("not in range, nothing to end")) };
            }
            let values = Search::unlimited(self.allow_missing_keys).evaluate(action, data);
            let values = values.map_err(|error| error!("{error}"))?;
            if !action.has_keyword("range") {
                results.push(values.into_iter().cloned().collect());
                continue;
            }
            let mut end = None;
            if values.is_empty() {
                end = self.run(next, &Value::Null, depth + 1, &mut Vec::new())?;
            }
            for value in values {
                end = self.run(next, value, depth + 1, results)?;
            }
            // As upstream, the body of a range without `end` runs once more, outside the range.
            next = end.unwrap_or(next);
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    fn data() -> Value {
        json!({"items": [{"name": "a", "n": 1, "tags": ["x", "y"]}, {"name": "b", "n": 2, "a.b": null}], "none": []})
    }

    #[test]
    fn templates_select_and_print() {
        for (template, expected) in [
            ("{.items[*].name}", "a b"),
            ("last: {.items[-1].name}!", "last: b!"),
            ("{.items[0].tags}", r#"["x","y"]"#),
            (r#"{range .items[*]}{.name}={range .tags[*]}{@},{end}{"\n"}{end}."#, "a=x,y,\nb=\n."),
            ("{range .none[*]}x{end}y", "y"),
            ("{.items[?(@.n>1)].name}{.items[?(@.name=='a')].n}", "b1"),
            ("{.items[?(@.tags)].name}", "a"),
            ("{..name}", "a b"),
            ("{.items[*]['name', 'n']}", "a b 1 2"),
            (r"{.items[1].a\.b}{.missing}", "null"),
            ("{.items[0:2:2].name}", "a"),
        ] {
            let output = JsonPathTemplate::parse(template, true).unwrap().execute(&data()).unwrap();
            assert_eq!(output, expected, "{template}");
        }
    }

    #[test]
    fn errors_have_upstreams_texts() {
        for (template, expected) in [
            ("{.items", "unclosed action"),
            ("{.items[x]}", "invalid array index x"),
            ("{.items[?(@.n}", "unterminated filter"),
            ("{(}", "unrecognized character in action: U+0028 '('"),
            ("{.missing}", "missing is not found"),
            ("{.items[2]}", "array index out of bounds: index 2, length 2"),
            ("{.items[?(@.n=='1')]}", "incompatible types for comparison"),
            ("{end}", "not in range, nothing to end"),
        ] {
            let result = JsonPathTemplate::parse(template, false).and_then(|parsed| parsed.find(&data()));
            assert_eq!(result.unwrap_err().to_string(), expected, "{template}");
        }
    }

    #[test]
    fn relaxed_forms() {
        for text in ["a.b", ".a.b", "{a.b}", "{.a.b}"] {
            assert_eq!(relaxed_expression(text).unwrap(), "{.a.b}");
        }
        assert!(relaxed_expression("{.a}{.b}").is_err());
    }
}
