//! The text of a description, and the line templates that most of it is written with.
//!
//! A template is a line with placeholders, each a dotted path into the value that is being described:
//!
//! | placeholder | shows |
//! | --- | --- |
//! | `{spec.type}` | the field, or nothing if it is absent |
//! | `{}` | the value itself |
//! | `{spec.replicas\|0}` | the field, or the text after the bar if it is absent |
//! | `{spec.priority?}` | the field; if it is absent, the whole line is left out |
//! | `{status.startTime:time}` | the field in one of the formats of [`Description::formatted`] |
//!
//! Templates are constants. Text from the server goes through [`Description::push`], never into a template.

use std::fmt::{Display, Write};

use apimachinery::labels::{self, LabelSelector};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use tree::Value;

use super::values::{self, join, scalar};
use crate::object::ValueExt as _;
use crate::tabwriter::{self, Layout};

pub const NAME: &str = "Name:\t{metadata.name}";
pub const NAMESPACE: &str = "Namespace:\t{metadata.namespace}";
pub const LABELS: &str = "Labels:\t{metadata.labels:labels}";
pub const ANNOTATIONS: &str = "Annotations:\t{metadata.annotations:annotations}";
pub const INLINE_ANNOTATIONS: &str = "Annotations:\t{metadata.annotations:pairs}";
pub const CREATED: &str = "CreationTimestamp:\t{metadata.creationTimestamp:time}";
pub const CONTROLLED_BY: &str = "Controlled By:\t{metadata.ownerReferences:controller?}";
/// How the descriptions of most namespaced kinds start.
pub const METADATA: &[&str] = &[NAME, NAMESPACE, LABELS, ANNOTATIONS];

/// How Go prints a time that is not set.
const ZERO_TIME: &str = "Mon, 01 Jan 0001 00:00:00 +0000";

/// Lines of tab-separated cells.
pub struct Description {
    text: String,
    now: Timestamp,
    zone: TimeZone,
}

impl Description {
    pub fn new(now: Timestamp, zone: TimeZone) -> Description {
        Description { text: String::new(), now, zone }
    }

    /// The text with its columns aligned and terminal escapes neutralized.
    pub fn finish(self) -> String {
        tabwriter::align(&crate::output::escape_terminal(&self.text), Layout::DESCRIBE)
    }

    /// The text with its tabs, and without any escaping.
    pub fn into_raw(self) -> String {
        self.text
    }

    /// Adds a line as it is.
    pub fn push(&mut self, line: impl Display) {
        let _ = writeln!(self.text, "{line}");
    }

    pub fn line(&mut self, value: &Value, template: &str) {
        self.indented("", value, template);
    }

    pub fn indented(&mut self, indent: &str, value: &Value, template: &str) {
        if let Some(line) = self.render(value, template) {
            self.push(format_args!("{indent}{line}"));
        }
    }

    pub fn lines(&mut self, value: &Value, templates: &[&str]) {
        for template in templates {
            self.line(value, template);
        }
    }

    /// A line for each element of `list`.
    pub fn rows(&mut self, list: &Value, template: &str) {
        for item in list.items() {
            self.line(item, template);
        }
    }

    /// A heading and [`Description::rows`], or nothing if `list` is empty.
    pub fn table(&mut self, list: &Value, heading: &str, template: &str) {
        if !list.items().is_empty() {
            self.push(heading);
            self.rows(list, template);
        }
    }

    /// `title` with the first of `values` beside it and the others below that one.
    pub fn column(&mut self, title: &str, values: impl IntoIterator<Item = impl Display>) {
        self.push(format_args!("{title}:\t{}", values::or_none(join(values, "\n\t"))));
    }

    /// A line `name:\tvalue` for each field of `map`.
    pub fn fields(&mut self, indent: &str, map: &Value) {
        for (name, value) in map.entries() {
            self.push(format_args!("{indent}{name}:\t{}", scalar(value)));
        }
    }

    /// The template filled in from `value`; empty if the line is to be left out.
    pub fn filled(&self, value: &Value, template: &str) -> String {
        self.render(value, template).unwrap_or_default()
    }

    fn render(&self, value: &Value, mut template: &str) -> Option<String> {
        let mut line = String::new();
        while let Some((literal, rest)) = template.split_once('{') {
            let (placeholder, rest) = rest.split_once('}')?;
            line.push_str(literal);
            line.push_str(&self.placeholder(value, placeholder)?);
            template = rest;
        }
        Some(line + template)
    }

    fn placeholder(&self, value: &Value, placeholder: &str) -> Option<String> {
        let (placeholder, default) =
            placeholder.split_once('|').map_or((placeholder, None), |(p, d)| (p, Some(d)));
        let required = placeholder.strip_suffix('?');
        let placeholder = required.unwrap_or(placeholder);
        let (path, format) = placeholder.split_once(':').unwrap_or((placeholder, ""));
        let field = path.split_terminator('.').fold(value, |value, name| &value[name]);
        let is_absent = field.is_null() || field.as_array().is_some_and(|list| list.is_empty());
        if let Some(default) = default.filter(|_| is_absent) {
            return Some(default.to_owned());
        }
        let shown = self.formatted(field, format);
        (required.is_none() || !(is_absent || shown.is_empty())).then_some(shown)
    }

    fn formatted(&self, field: &Value, format: &str) -> String {
        match format {
            "" => scalar(field),
            "," | ", " => join(field.items().iter().map(scalar), format),
            "age" => crate::age::since(field, self.now),
            "annotations" => values::annotations(field, ""),
            "Bool" => if field.is_true() { "True" } else { "False" }.to_owned(),
            "controller" => {
                values::controller(field).map(|owner| self.filled(owner, "{kind}/{name}")).unwrap_or_default()
            }
            "go-time" => self.local_time(field, "%Y-%m-%d %H:%M:%S %z %Z"),
            "labels" => values::or_none(join(values::pairs(field), "\n\t")),
            "list" => values::go_list(field.items().iter().map(scalar)),
            "map" => {
                format!("map{}", values::go_list(field.entries().map(|(k, v)| format!("{k}:{}", scalar(v)))))
            }
            "pairs" => values::or_none(join(values::pairs(field), ",")),
            "quoted" => go_compat::quote(field.text()),
            "selector" => labels::format(LabelSelector::from_value(field).as_ref()),
            "time" => self.local_time(field, "%a, %d %b %Y %H:%M:%S %z"),
            _ => unreachable!("a template has the unknown format {format:?}"),
        }
    }

    fn local_time(&self, field: &Value, format: &str) -> String {
        match values::timestamp(field) {
            Some(time) => time.to_zoned(self.zone.clone()).strftime(format).to_string(),
            None => ZERO_TIME.to_owned(),
        }
    }
}

/// What `describe` writes, not yet aligned, at noon UTC on 2 March 2020 and one hour east of Greenwich.
#[cfg(test)]
pub fn written(describe: impl FnOnce(&mut Description)) -> String {
    let mut out =
        Description::new("2020-03-02T12:00:00Z".parse().unwrap(), TimeZone::fixed(jiff::tz::offset(1)));
    describe(&mut out);
    out.text
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn templates() {
        let value = json!({
            "a": {"text": "{x}", "empty": "", "zero": 0, "none": []},
            "list": ["p", "q"],
            "map": {"b": "2", "a": "1"},
            "at": "2020-03-02T11:58:30Z",
            "owners": [{"kind": "A", "name": "a"}, {"kind": "B", "name": "b", "controller": true}],
        });
        for (template, expected) in [
            ("<{a.text}{a.missing}>", "<{x}>\n"),
            ("{a.missing|<unset>} {a.empty|x} {a.none:,|y}", "<unset>  y\n"),
            ("kept {a.zero?}", "kept 0\n"),
            ("dropped {a.missing:time?}", ""),
            ("dropped {a.empty?}", ""),
            ("{list:list} {list:, } {missing:list}", "[p q] p, q []\n"),
            ("{map:pairs} {map:map} {missing:pairs}", "a=1,b=2 map[a:1 b:2] <none>\n"),
            ("{at:time}, {at:age}", "Mon, 02 Mar 2020 12:58:30 +0100, 90s\n"),
            ("{missing:time}, {missing:age}", "Mon, 01 Jan 0001 00:00:00 +0000, <unknown>\n"),
            ("{owners:controller?}", "B/b\n"),
        ] {
            assert_eq!(written(|out| out.line(&value, template)), expected, "{template}");
        }
    }

    #[test]
    fn escapes_are_neutralized_before_columns_are_measured() {
        let mut out = Description::new(Timestamp::UNIX_EPOCH, TimeZone::UTC);
        out.push("\x1b[2J\ta\nb\tc\r");
        assert_eq!(out.finish(), "^[[2J  a\nb      c\\r\n");
    }
}
