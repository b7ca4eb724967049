//! Turns the server's `Table` into rows of text. Nothing else of a response is kept.

use std::borrow::Cow;

use jiff::Timestamp;
use serde::Deserialize;
use tree::{Text, Value, json};

use super::sort::{SortField, SortKey};
use crate::cli::Args;
use crate::formats::go_print;
use crate::object::ValueExt as _;
use crate::output::escape_terminal;
use crate::rest::{Request, complete_items, decode};
use crate::{Result, age, error};

const ACCEPT_TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,\
                            application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";

#[derive(Default)]
pub struct TableOptions {
    pub with_header: bool,
    pub show_kind: bool,
    pub server_print: bool,
    wide: bool,
    show_labels: bool,
    label_columns: Vec<String>,
    sort_by: String,
}

impl TableOptions {
    pub fn from_flags(args: &Args) -> TableOptions {
        TableOptions {
            with_header: !args.bool("no-headers"),
            show_kind: args.bool("show-kind"),
            server_print: args.bool("server-print"),
            wide: args.string("output") == "wide",
            show_labels: args.bool("show-labels"),
            label_columns: args.list("label-columns"),
            sort_by: args.string("sort-by").to_owned(),
        }
    }

    /// Asks for a table, with whole objects if they are needed for sorting.
    pub fn add_to(&self, request: Request) -> Request {
        match self.server_print {
            true => request
                .header("accept", ACCEPT_TABLE)
                .query("includeObject", if self.sort_by.is_empty() { "" } else { "Object" }),
            false => request,
        }
    }

    pub fn sort_field(&self) -> Result<Option<SortField>> {
        (!self.sort_by.is_empty()).then(|| SortField::parse(&self.sort_by)).transpose()
    }
}

/// The parts of a `Table` that are printed. Decoding skips the rest, which is most of the response.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ServerTable {
    kind: Text,
    api_version: Text,
    #[serde(default)]
    metadata: Value,
    column_definitions: Option<Vec<Column>>,
    rows: Option<Vec<ServerRow>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Column {
    name: String,
    format: String,
    priority: i64,
}

#[derive(Deserialize)]
struct ServerRow {
    #[serde(default)]
    cells: Value,
    object: Option<RowObject>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RowObject {
    metadata: RowMetadata,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RowMetadata {
    namespace: Text,
    labels: Value,
}

fn is_table(kind: &str, api_version: &str) -> bool {
    kind == "Table" && api_version.starts_with("meta.k8s.io/")
}

pub struct Row {
    /// The cells, separated by tabs.
    text: String,
    /// Where the object's name starts.
    name_offset: Option<usize>,
}

impl Row {
    /// With `kind`, the name is written as `KIND/NAME`.
    pub fn line(&self, kind: Option<&str>) -> Cow<'_, str> {
        match kind.zip(self.name_offset) {
            Some((kind, offset)) => format!("{}{kind}/{}", &self.text[..offset], &self.text[offset..]).into(),
            None => Cow::Borrowed(&self.text),
        }
    }
}

/// The rows of one resource, from one or more responses.
pub struct Table<'a> {
    options: &'a TableOptions,
    sort_field: Option<&'a SortField>,
    with_namespace: bool,
    /// A watch sends these only with its first event.
    columns: Vec<Column>,
    rows: Vec<Row>,
    /// One for each row if there is a `sort_field`.
    sort_keys: Vec<SortKey>,
}

impl<'a> Table<'a> {
    pub fn new(
        options: &'a TableOptions,
        sort_field: Option<&'a SortField>,
        with_namespace: bool,
    ) -> Table<'a> {
        Table {
            options,
            sort_field,
            with_namespace,
            columns: Vec::new(),
            rows: Vec::new(),
            sort_keys: Vec::new(),
        }
    }

    /// Adds the rows of a table, a list or an object. Returns the response's `metadata`.
    pub fn add_response(&mut self, body: &[u8]) -> Result<Value> {
        if self.sort_field.is_none()
            && self.options.server_print
            && let Ok(table) = serde_json::from_slice::<ServerTable>(body)
            && is_table(&table.kind, &table.api_version)
        {
            return Ok(self.add_table(table));
        }
        self.add_value(decode(body)?)
    }

    /// [`Table::add_response`] for a decoded response.
    pub fn add_value(&mut self, mut response: Value) -> Result<Value> {
        if !is_table(response.kind(), response["apiVersion"].text()) {
            response = names_and_ages(&mut response, Timestamp::now());
        }
        if let Some(field) = self.sort_field {
            let keys = response["rows"].items().iter().map(|row| field.key(&row["object"]));
            self.sort_keys.extend(keys.collect::<Result<Vec<_>>>()?);
        }
        let table = tree::from_value(&response)
            .map_err(|cause| error!("the server's table is malformed: {cause}"))?;
        Ok(self.add_table(table))
    }

    fn add_table(&mut self, table: ServerTable) -> Value {
        if let Some(columns) = table.column_definitions.filter(|columns| !columns.is_empty()) {
            self.columns = columns;
        }
        for row in table.rows.unwrap_or_default() {
            self.rows.push(self.row(row.cells.items(), &row.object.unwrap_or_default().metadata));
        }
        table.metadata
    }

    fn is_shown(&self, column: &Column) -> bool {
        self.options.wide || column.priority == 0
    }

    fn row(&self, cells: &[Value], metadata: &RowMetadata) -> Row {
        let mut row = Row { text: String::new(), name_offset: None };
        if self.with_namespace {
            push_cell(&mut row.text, &metadata.namespace);
        }
        for (index, column) in self.columns.iter().enumerate().filter(|(_, column)| self.is_shown(column)) {
            if column.format == "name" {
                row.name_offset.get_or_insert(row.text.len());
            }
            match cells.get(index) {
                None | Some(Value::Null) => push_cell(&mut row.text, ""),
                Some(Value::String(text)) => push_cell(&mut row.text, text),
                Some(other) => push_cell(&mut row.text, &go_print::to_string(other)),
            }
        }
        for label in &self.options.label_columns {
            push_cell(&mut row.text, metadata.labels[label.as_str()].text());
        }
        if self.options.show_labels {
            let pairs: Vec<String> =
                metadata.labels.entries().map(|(key, value)| format!("{key}={}", value.text())).collect();
            push_cell(&mut row.text, &if pairs.is_empty() { "<none>".to_owned() } else { pairs.join(",") });
        }
        row.text.pop();
        row.text.shrink_to_fit();
        row
    }

    pub fn header(&self) -> String {
        let own =
            self.columns.iter().filter(|column| self.is_shown(column)).map(|column| column.name.as_str());
        let labels = self.options.label_columns.iter().filter_map(|label| label.rsplit('/').next());
        let names = (self.with_namespace.then_some("Namespace").into_iter())
            .chain(own)
            .chain(labels)
            .chain(self.options.show_labels.then_some("Labels"));
        escape_terminal(&names.collect::<Vec<_>>().join("\t").to_uppercase()).into_owned()
    }

    /// Removes the rows so far, and sorts them.
    pub fn take_rows(&mut self) -> Result<Vec<Row>> {
        let rows = std::mem::take(&mut self.rows);
        match self.sort_field {
            Some(field) if rows.len() > 1 => field.sort(self.sort_keys.drain(..).zip(rows).collect()),
            _ => Ok(rows),
        }
    }

    /// Upstream counts an empty table from the server as a result, but not an empty list.
    pub fn counts_as_read(&self) -> bool {
        !self.rows.is_empty() || (self.options.server_print && !self.columns.is_empty())
    }

    /// Rows that are added from now on keep their order.
    pub fn stop_sorting(&mut self) {
        self.sort_field = None;
    }
}

/// Appends the first line of a cell, and a tab.
fn push_cell(line: &mut String, text: &str) {
    let end = memchr::memchr3(b'\n', b'\r', 0x0c, text.as_bytes());
    line.push_str(&escape_terminal(&text[..end.unwrap_or(text.len())]));
    line.push_str(if end.is_some() { "...\t" } else { "\t" });
}

/// The table for an object or list that the server did not convert.
fn names_and_ages(response: &mut Value, now: Timestamp) -> Value {
    let is_list = response.kind().ends_with("List") && response.get("items").is_some();
    let objects = if is_list { complete_items(response) } else { vec![response.clone()] };
    let row = |object: Value| json!({"cells": [object.name(), age::since(&object["metadata"]["creationTimestamp"], now)], "object": object.clone()});
    json!({
        "apiVersion": "meta.k8s.io/v1",
        "kind": "Table",
        "metadata": response["metadata"].clone(),
        "columnDefinitions": [{"name": "Name", "format": "name"}, {"name": "Age"}],
        "rows": Value::from(objects.into_iter().map(row).collect::<Vec<_>>()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(options: &TableOptions, response: &Value) -> Vec<String> {
        let field = options.sort_field().unwrap();
        let mut table = Table::new(options, field.as_ref(), true);
        table.add_response(response.to_string().as_bytes()).unwrap();
        let rows = table.take_rows().unwrap();
        [table.header()]
            .into_iter()
            .chain(rows.iter().map(|row| row.line(Some("pod")).into_owned()))
            .collect()
    }

    #[test]
    fn options_choose_columns_and_order() {
        let response = json!({
            "apiVersion": "meta.k8s.io/v1", "kind": "Table",
            "columnDefinitions": [{"name": "Name", "format": "name"}, {"name": "Note"}, {"name": "Rank", "priority": 1}],
            "rows": [
                {"cells": ["b", "\x1b[2J\nmore", 2], "object": {"metadata": {"namespace": "z", "labels": {"x/k": "v"}}}},
                {"cells": ["a"], "object": {"metadata": {"namespace": "y"}}},
            ],
        });
        let plain = || TableOptions { server_print: true, ..TableOptions::default() };
        for (options, expected) in [
            (plain(), ["NAMESPACE\tNAME\tNOTE", "z\tpod/b\t^[[2J...", "y\tpod/a\t"]),
            (
                TableOptions { wide: true, sort_by: "metadata.namespace".into(), ..plain() },
                ["NAMESPACE\tNAME\tNOTE\tRANK", "y\tpod/a\t\t", "z\tpod/b\t^[[2J...\t2"],
            ),
            (
                TableOptions { show_labels: true, label_columns: vec!["x/k".into()], ..plain() },
                ["NAMESPACE\tNAME\tNOTE\tK\tLABELS", "z\tpod/b\t^[[2J...\tv\tx/k=v", "y\tpod/a\t\t\t<none>"],
            ),
        ] {
            assert_eq!(lines(&options, &response), expected);
        }
    }

    #[test]
    fn lists_get_names_and_ages() {
        let list = json!({"kind": "PodList", "items": [{"metadata": {"name": "a", "namespace": "n"}}]});
        assert_eq!(lines(&TableOptions::default(), &list), ["NAMESPACE\tNAME\tAGE", "n\tpod/a\t<unknown>"]);
    }
}
