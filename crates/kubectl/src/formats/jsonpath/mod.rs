//! JSONPath templates in the dialect of client-go: `-o jsonpath`, custom columns, `--sort-by` and `wait --for`.
//!
//! `apimachinery::jsonpath` evaluates one path and never fails. Scripts rely on the errors here, such as an
//! index that is out of bounds.

mod parse;

use std::cmp::Ordering;

use apimachinery::codec::json;
use parse::{MAX_DEPTH, Step};
use tree::Value;

use super::go_print;
use crate::printer::to_indented_json;
use crate::{Result, error, fail};

#[derive(Clone, Debug)]
pub struct JsonPathTemplate {
    source: String,
    actions: Vec<Vec<Step>>,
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
        Ok(JsonPathTemplate { source: text.into(), actions: parse::template(text)?, allow_missing_keys })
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
        while let Some(steps) = self.actions.get(next) {
            next += 1;
            let has =
                |word: &str| steps.iter().any(|step| matches!(step, Step::Keyword(found) if found == word));
            if has("end") {
                return if depth > 0 { Ok(Some(next)) } else { Err(error!("not in range, nothing to end")) };
            }
            let values = self.evaluate(steps, vec![data.clone()])?;
            if !has("range") {
                results.push(values);
                continue;
            }
            let mut end = None;
            if values.is_empty() {
                end = self.run(next, &Value::Null, depth + 1, &mut Vec::new())?;
            }
            for value in &values {
                end = self.run(next, value, depth + 1, results)?;
            }
            // As upstream, the body of a range without `end` runs once more, outside the range.
            next = end.unwrap_or(next);
        }
        Ok(None)
    }

    fn evaluate(&self, steps: &[Step], input: Vec<Value>) -> Result<Vec<Value>> {
        steps.iter().try_fold(input, |values, step| self.apply(step, values))
    }

    fn apply(&self, step: &Step, input: Vec<Value>) -> Result<Vec<Value>> {
        let mut found = Vec::new();
        match step {
            Step::Text(text) => found.push(text.clone()),
            Step::Constant(constant) => found.resize(input.len(), constant.clone()),
            Step::Keyword(word) if word == "range" => return Ok(input),
            Step::Keyword(word) => fail!("unrecognized identifier {word}"),
            Step::Field(name) => {
                found.extend(input.iter().filter_map(|value| value.as_object()?.get(name)).cloned());
                if found.is_empty() && !input.is_empty() && !self.allow_missing_keys {
                    fail!("{name} is not found");
                }
            }
            Step::Wildcard => found.extend(input.iter().flat_map(children).cloned()),
            Step::Descendants => input.iter().for_each(|value| collect_descendants(value, &mut found)),
            Step::Index(_) | Step::Slice { .. } => {
                for value in input.iter().filter(|value| !value.is_null()) {
                    let Some(items) = value.as_array() else {
                        fail!("{} is not array or slice", go_print::type_name(value))
                    };
                    found.extend(select_elements(step, items.as_slice())?.cloned());
                }
            }
            Step::Union(members) => {
                for member in members {
                    found.extend(self.evaluate(member, input.clone())?);
                }
            }
            Step::Filter { left, comparison } => {
                for value in &input {
                    let Some(items) = value.as_array() else {
                        fail!("{} is not array or slice and cannot be filtered", go_print::to_string(value))
                    };
                    for item in items.iter() {
                        if self.passes(item, left, comparison.as_ref())? {
                            found.push(item.clone());
                        }
                    }
                }
            }
        }
        Ok(found)
    }

    fn passes(&self, item: &Value, left: &[Step], comparison: Option<&(String, Vec<Step>)>) -> Result<bool> {
        let Some((operator, right)) = comparison else {
            return Ok(self.evaluate(left, vec![item.clone()]).is_ok_and(|found| !found.is_empty()));
        };
        let operand = |steps| match &self.evaluate(steps, vec![item.clone()])?[..] {
            [] => Ok(None),
            [only] => Ok(Some(only.clone())),
            _ => Err(error!("can only compare one element at a time")),
        };
        let Some(left) = operand(left)? else { return Ok(false) };
        let Some(right) = operand(right)? else { return Ok(false) };
        compare(&left, operator, &right)
    }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let elements = value.as_array().into_iter().flat_map(|items| items.iter());
    elements.chain(value.as_object().into_iter().flat_map(|fields| fields.values()))
}

/// Every value that has parts, parents first. Upstream counts the bytes of a string as parts.
fn collect_descendants(value: &Value, found: &mut Vec<Value>) {
    if children(value).next().is_some() || value.as_str().is_some_and(|text| !text.is_empty()) {
        found.push(value.clone());
    }
    children(value).for_each(|child| collect_descendants(child, found));
}

fn select_elements<'v>(step: &Step, items: &'v [Value]) -> Result<impl Iterator<Item = &'v Value>> {
    let length = items.len() as i64;
    let absolute = |bound: i64| if bound < 0 { bound + length } else { bound };
    let (start, end, stride) = match *step {
        Step::Index(index) => (absolute(index), absolute(index).saturating_add(1), 1),
        Step::Slice { start, end, stride } => {
            (start.map_or(0, absolute), end.map_or(length, absolute), stride.unwrap_or(1))
        }
        _ => (0, length, 1),
    };
    if start == end {
        return Ok(items[..0].iter().step_by(1));
    } else if !(0..length).contains(&start) {
        fail!("array index out of bounds: index {start}, length {length}");
    } else if !(0..=length).contains(&end) {
        fail!("array index out of bounds: index {}, length {length}", end.saturating_sub(1));
    } else if start > end {
        fail!("starting index {start} is greater than ending index {end}");
    } else if stride <= 0 {
        fail!("step must be > 0");
    }
    Ok(items[start as usize..end as usize].iter().step_by(stride as usize))
}

fn compare(left: &Value, operator: &str, right: &Value) -> Result<bool> {
    let accepts = match operator {
        "==" => Ordering::is_eq,
        "!=" => Ordering::is_ne,
        "<" => Ordering::is_lt,
        "<=" => Ordering::is_le,
        ">" => Ordering::is_gt,
        ">=" => Ordering::is_ge,
        _ => fail!("unrecognized filter operator {operator}"),
    };
    let is_scalar = |value: &Value| value.is_boolean() || value.is_number() || value.is_string();
    if is_scalar(left) && is_scalar(right) && go_print::type_name(left) != go_print::type_name(right) {
        fail!("incompatible types for comparison");
    }
    let order = match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) if matches!(operator, "==" | "!=") => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) if left.is_i64() => {
            Some(left.as_i64().cmp(&right.as_i64()))
        }
        (Value::Number(left), Value::Number(right)) => left.as_f64().partial_cmp(&right.as_f64()),
        _ => None,
    };
    order.map(accepts).ok_or_else(|| error!("invalid type for comparison"))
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
