//! `get` and `get -o wide`: one table for each run of objects of the same resource.

use std::rc::Rc;

use http::Method;
use tree::Value;

use super::sort::SortField;
use super::table::{Table, TableOptions};
use super::without_ignored_errors;
use crate::cli::Args;
use crate::discovery::Resource;
use crate::object::ValueExt as _;
use crate::query::{Item, Query, Targets};
use crate::rest::Request;
use crate::table_writer::TableWriter;
use crate::{Error, Result, errln, outln};

pub fn run(query: &Query, args: &Args, options: &TableOptions) -> Result<()> {
    let targets = query.targets()?;
    let sort_field = options.sort_field()?;
    let mut sections = Sections { query, options, sort_field: sort_field.as_ref(), tables: Vec::new() };
    let read = without_ignored_errors(sections.read(targets), args);
    let is_namespaced =
        !query.all_namespaces && sections.tables.iter().all(|(resource, _)| resource.namespaced);
    if !sections.print()? && read.is_ok() && !args.bool("ignore-not-found") {
        match is_namespaced {
            true => errln!("No resources found in {} namespace.", query.namespace),
            false => errln!("No resources found"),
        }
    }
    read
}

/// Adds all chunks of a list to the table, and returns the list's resource version.
pub fn read_list(
    query: &Query,
    resource: &Resource,
    options: &TableOptions,
    table: &mut Table,
) -> Result<String> {
    let mut metadata = Value::Null;
    loop {
        let request = options.add_to(query.list_options.list_request(resource, &query.namespace)?);
        let response = query.context.api()?.bytes(request.query("continue", metadata["continue"].text()));
        metadata =
            table.add_response(&response.map_err(|error| query.explain_list_error(resource, error))?)?;
        if metadata["continue"].text().is_empty() {
            return Ok(metadata["resourceVersion"].text().to_owned());
        }
    }
}

/// The server's response for one object, as a table if it can.
pub fn fetch_item(query: &Query, item: &Item, options: &TableOptions) -> Result<bytes::Bytes> {
    let api = query.context.api()?;
    let request =
        Request::object(Method::GET, &item.resource, &item.namespace, &item.name, &query.subresource)?;
    api.bytes(options.add_to(request)).map_err(|error| item.explain_not_found(api, error))
}

/// Everything is read before anything is printed: names get their kind only if several kinds could be read.
struct Sections<'a> {
    query: &'a Query<'a>,
    options: &'a TableOptions,
    sort_field: Option<&'a SortField>,
    tables: Vec<(Rc<Resource>, Table<'a>)>,
}

impl<'a> Sections<'a> {
    fn new_table(&self, resource: &Resource) -> Table<'a> {
        Table::new(self.options, self.sort_field, self.query.all_namespaces && resource.namespaced)
    }

    fn read(&mut self, targets: Targets) -> Result<()> {
        let Targets::Lists(resources) = targets else {
            let query = Query { fetch: false, ..self.query.clone() };
            return query.visit_targets(targets, &mut |item| self.read_item(&item));
        };
        let mut errors = Vec::new();
        for resource in resources {
            let mut table = self.new_table(&resource);
            let result = read_list(self.query, &resource, self.options, &mut table);
            if table.counts_as_read() {
                self.tables.push((resource, table));
            }
            errors.extend(result.err());
        }
        Error::aggregate(errors)
    }

    fn read_item(&mut self, item: &Item) -> Result<()> {
        let response = fetch_item(self.query, item, self.options)?;
        let previous = self.tables.pop_if(|(resource, _)| *resource == item.resource);
        let mut table = previous.map_or_else(|| self.new_table(&item.resource), |(_, table)| table);
        let result = table.add_response(&response);
        self.tables.push((item.resource.clone(), table));
        result.map(drop)
    }

    /// Returns whether there was any row.
    fn print(self) -> Result<bool> {
        let show_kind = self.options.show_kind || self.tables.len() > 1;
        let mut sections = Vec::new();
        for (resource, mut table) in self.tables {
            let rows = match table.take_rows() {
                // Upstream skips a server's table that it cannot sort, and succeeds. It does not say why.
                Err(error) if self.options.server_print => {
                    errln!("{}", error.report());
                    continue;
                }
                rows => rows?,
            };
            sections.push((show_kind.then(|| resource.qualified_kind()), table.header(), rows));
        }
        sections.retain(|(_, _, rows)| !rows.is_empty());
        let has_rows = !sections.is_empty();
        for (index, (kind, header, rows)) in sections.into_iter().enumerate() {
            let mut writer = TableWriter::default();
            if self.options.with_header {
                if index > 0 {
                    outln!();
                }
                writer.write_line(&header);
            }
            rows.into_iter().for_each(|row| writer.write_line(&row.line(kind.as_deref())));
            writer.flush();
        }
        Ok(has_rows)
    }
}
