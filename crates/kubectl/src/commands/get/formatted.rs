//! `get -o FORMAT`. JSON, YAML, names and custom columns are written as the chunks arrive, so that a long list
//! is never in memory. Sorting and templates need the whole list.

use tree::Value;

use super::sort::SortField;
use super::{ObjectFormat, without_ignored_errors};
use crate::cli::Args;
use crate::printer::{Format, Printer, list_of};
use crate::query::Query;
use crate::table_writer::TableWriter;
use crate::{Error, Result, output};

pub fn run(query: Query, args: &Args) -> Result<()> {
    let targets = query.targets()?;
    let mut list = ListWriter::new(ObjectFormat::from_flags(args)?);
    let (is_single, sort_by) = (query.implies_single_item(), args.string("sort-by"));
    let mut held = Vec::new();
    let read = query.visit_targets(targets, &mut |item| {
        if is_single || !sort_by.is_empty() {
            held.push(item.object)
        } else {
            list.add(item.object)
        }
        Ok(())
    });
    let read = without_ignored_errors(read, args);
    if (is_single && read.is_err()) || (held.is_empty() && list.count == 0 && args.bool("ignore-not-found")) {
        return read;
    }
    let written = match (&list.format, held.as_slice()) {
        (ObjectFormat::Printer(printer), [object]) if is_single => printer.print(object, ""),
        _ => sorted(held, sort_by).and_then(|objects| {
            objects.into_iter().for_each(|object| list.add(object));
            list.finish()
        }),
    };
    Error::aggregate(read.err().into_iter().chain(written.err()))
}

fn sorted(objects: Vec<Value>, sort_by: &str) -> Result<Vec<Value>> {
    if sort_by.is_empty() || objects.is_empty() {
        return Ok(objects);
    }
    let field = SortField::parse(sort_by)?;
    field.sort(objects.into_iter().map(|object| Ok((field.key(&object)?, object))).collect::<Result<_>>()?)
}

/// The text around and between the items of a `List` that is not empty.
struct ListFrame {
    head: &'static str,
    separator: &'static str,
    tail: &'static str,
}

impl ListFrame {
    fn of(format: &Format) -> Option<ListFrame> {
        Some(match format {
            Format::Message | Format::Name => ListFrame { head: "", separator: "", tail: "" },
            Format::Json => ListFrame {
                head: "{\n    \"apiVersion\": \"v1\",\n    \"items\": [\n",
                separator: ",\n",
                tail: "\n    ],\n    \"kind\": \"List\",\n    \"metadata\": {\n        \"resourceVersion\": \"\"\n    }\n}\n",
            },
            Format::Yaml => ListFrame {
                head: "apiVersion: v1\nitems:\n",
                separator: "",
                tail: "kind: List\nmetadata:\n  resourceVersion: \"\"\n",
            },
            Format::Extra(_) => return None,
        })
    }

    /// Cuts the item out of a list of one. Rendered there, it has the indentation and line folding of any list.
    fn item<'t>(&self, list_of_one: &'t str) -> &'t str {
        let text = list_of_one.strip_prefix("---\n").unwrap_or(list_of_one);
        text.strip_prefix(self.head).and_then(|rest| rest.strip_suffix(self.tail)).unwrap_or(text)
    }
}

/// Prints a `List` from its items.
struct ListWriter {
    format: ObjectFormat,
    count: usize,
    /// The items, for a format without a [`ListFrame`].
    items: Vec<Value>,
    rows: TableWriter,
    /// The first error ends the output.
    result: Result<()>,
}

impl ListWriter {
    fn new(format: ObjectFormat) -> ListWriter {
        ListWriter { format, count: 0, items: Vec::new(), rows: TableWriter::default(), result: Ok(()) }
    }

    fn add(&mut self, object: Value) {
        if self.result.is_ok() {
            self.result = self.write_item(object);
        }
        self.count += 1;
    }

    fn write_item(&mut self, object: Value) -> Result<()> {
        match &mut self.format {
            ObjectFormat::Columns(columns) => columns.write_row(&object, &mut self.rows)?,
            ObjectFormat::Printer(printer) => match ListFrame::of(&printer.format) {
                Some(frame) => {
                    let text = printer.render(&list_of(vec![object]), "")?;
                    output::write(if self.count == 0 { frame.head } else { frame.separator }.as_bytes());
                    output::write(frame.item(&text).as_bytes());
                }
                None => self.items.push(object),
            },
        }
        Ok(())
    }

    fn finish(mut self) -> Result<()> {
        match &mut self.format {
            ObjectFormat::Columns(columns) => {
                columns.write_header(&mut self.rows);
                self.rows.flush();
            }
            ObjectFormat::Printer(printer) => finish_list(printer, self.count, self.items)?,
        }
        self.result
    }
}

fn finish_list(printer: &Printer, count: usize, items: Vec<Value>) -> Result<()> {
    match ListFrame::of(&printer.format).filter(|_| count > 0) {
        Some(frame) => output::write(frame.tail.as_bytes()),
        None => printer.print(&list_of(items), "")?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use apimachinery::codec::yaml;

    use super::*;
    use crate::printer::to_indented_json;

    #[test]
    fn items_written_one_by_one_equal_the_whole_list() {
        let items =
            vec![tree::json!({"a": "word ".repeat(40), "z": "x\n\n"}), tree::json!({"b": [{"c": "y\n\n"}]})];
        for (format, render) in
            [(Format::Json, to_indented_json as fn(&Value) -> String), (Format::Yaml, yaml::to_string)]
        {
            let frame = ListFrame::of(&format).unwrap();
            let parts: Vec<String> = items
                .iter()
                .map(|item| frame.item(&render(&list_of(vec![item.clone()]))).to_owned())
                .collect();
            assert_eq!(
                [frame.head, &parts.join(frame.separator), frame.tail].concat(),
                render(&list_of(items.clone()))
            );
        }
    }
}
