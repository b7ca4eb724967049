//! `get --watch`: the current objects, and then each change until the server ends the watch.

use tree::Value;

use super::ObjectFormat;
use super::table::{Table, TableOptions};
use super::tabulated::{fetch_item, read_list};
use crate::cli::Args;
use crate::discovery::Resource;
use crate::formats::ExtraFormat;
use crate::object::to_json;
use crate::printer::{Format, Printer};
use crate::query::{Item, Query, Targets};
use crate::rest::{ListOptions, Received, Request, ResponseStream};
use crate::table_writer::TableWriter;
use crate::{Result, errln, error, fail};

pub fn run(query: Query, args: &Args, table_options: Option<TableOptions>) -> Result<()> {
    match (args.string("sort-by"), args.bool("watch")) {
        ("", _) => {}
        (_, true) => {
            errln!("warning: --watch requested, --sort-by will be ignored for watch events received")
        }
        (_, false) => errln!("warning: --watch-only requested, --sort-by will be ignored"),
    }
    // Subresources cannot be watched, so upstream prints the object itself.
    let query = Query {
        single_type: true,
        continue_on_error: false,
        fetch: false,
        subresource: String::new(),
        ..query
    };
    let targets = query.targets()?;
    let sort_field = table_options.as_ref().map(TableOptions::sort_field).transpose()?.flatten();
    let format = match &table_options {
        Some(options) => {
            WatchFormat::Table(options, Table::new(options, sort_field.as_ref(), query.all_namespaces))
        }
        None => WatchFormat::Objects(ObjectFormat::from_flags(args)?),
    };
    let mut watcher = Watcher {
        query: &query,
        format,
        writer: TableWriter::default(),
        with_event_types: args.bool("output-watch-events"),
        is_printing: !args.bool("watch-only"),
        kind: None,
        last_header: String::new(),
    };
    let request = match watcher.print_current(targets) {
        Err(error) if error.is_not_found() && args.bool("ignore-not-found") => return Ok(()),
        result => result?,
    };
    let request = table_options.iter().fold(request, |request, options| options.add_to(request));
    // As upstream, the command succeeds however a watch ends once it has started.
    if let Err(error) = watcher.follow(query.context.api()?.stream(request)?) {
        errln!("{}", error.report());
    }
    Ok(())
}

enum WatchFormat<'a> {
    Table(&'a TableOptions, Table<'a>),
    Objects(ObjectFormat),
}

struct Watcher<'a> {
    query: &'a Query<'a>,
    format: WatchFormat<'a>,
    /// Upstream aligns the tabs of every format here, also those of templates.
    writer: TableWriter,
    with_event_types: bool,
    is_printing: bool,
    /// What `--show-kind` puts before names.
    kind: Option<String>,
    last_header: String,
}

impl Watcher<'_> {
    /// Returns the request that watches for changes after the printed state.
    fn print_current(&mut self, targets: Targets) -> Result<Request> {
        let query = self.query;
        if let Targets::Lists(resources) = &targets
            && let Some(resource) = resources.first()
        {
            let version = self.read_list(resource)?;
            self.flush("ADDED")?;
            self.is_printing = true;
            return query.list_options.watch_request(resource, &query.namespace, &version);
        }
        let is_one_source = matches!(&targets, Targets::Files(sources) if sources.len() == 1);
        let mut items: Vec<Item> = Vec::new();
        query.visit_targets(targets, &mut |mut item| {
            // Each resource has its own columns.
            if items.last().is_some_and(|last| last.resource != item.resource) {
                self.flush("ADDED")?;
            }
            self.read_item(&mut item)?;
            items.push(item);
            Ok(())
        })?;
        self.flush("ADDED")?;
        // A watch from version 0 starts with the current state, which is printed already.
        self.is_printing = false;
        match items.as_slice() {
            [item] => ListOptions::name(&item.name).watch_request(&item.resource, &item.namespace, "0"),
            _ if is_one_source => fail!(
                "watch is only supported on individual resources and resource collections - {} resources were found",
                items.len()
            ),
            _ => fail!("you may only watch a single resource or type of resource at a time"),
        }
    }

    fn read_list(&mut self, resource: &Resource) -> Result<String> {
        let query = self.query;
        if let WatchFormat::Table(options, table) = &mut self.format {
            self.kind = options.show_kind.then(|| resource.qualified_kind());
            return read_list(query, resource, options, table);
        }
        let mut written = Ok(());
        let listed = query.context.api()?.list_chunks(
            resource,
            &query.namespace,
            &query.list_options,
            &mut |objects| {
                if written.is_ok() {
                    written = objects.into_iter().try_for_each(|object| self.add_current(object));
                }
            },
        );
        written.and(listed.map_err(|error| query.explain_list_error(resource, error)))
    }

    fn read_item(&mut self, item: &mut Item) -> Result<()> {
        if let WatchFormat::Table(options, table) = &mut self.format {
            self.kind = options.show_kind.then(|| item.resource.qualified_kind());
            return table.add_response(&fetch_item(self.query, item, options)?).map(drop);
        }
        item.fetch(self.query.context.api()?, "")?;
        self.add_current(item.object.take())
    }

    fn add_current(&mut self, object: Value) -> Result<()> {
        self.add("ADDED", object).map_err(|cause| error!("unable to output the provided object: {cause}"))
    }

    fn follow(&mut self, mut events: ResponseStream) -> Result<()> {
        while let Received::Event { kind, object } = events.next_event(None)? {
            self.add(&kind, object)?;
            self.flush(&kind)?;
            self.is_printing = true;
        }
        Ok(())
    }

    fn add(&mut self, event_type: &str, object: Value) -> Result<()> {
        let event_type = self.with_event_types.then_some(event_type);
        match &mut self.format {
            // Even an event that is not printed may have the columns.
            WatchFormat::Table(_, table) => drop(table.add_value(object)?),
            WatchFormat::Objects(_) if !self.is_printing => {}
            WatchFormat::Objects(ObjectFormat::Columns(columns)) => {
                columns.write_row(&wrap_in_event(event_type, object), &mut self.writer)?;
            }
            WatchFormat::Objects(ObjectFormat::Printer(printer)) => {
                self.writer.write(&render_event(printer, event_type, object)?);
            }
        }
        Ok(())
    }

    fn flush(&mut self, event_type: &str) -> Result<()> {
        if let WatchFormat::Table(options, table) = &mut self.format {
            if !self.is_printing {
                table.stop_sorting();
            }
            let rows = table.take_rows()?;
            table.stop_sorting();
            let prefix = |cell: &str| if self.with_event_types { format!("{cell}\t") } else { String::new() };
            if self.is_printing && !rows.is_empty() {
                let header = table.header();
                if options.with_header && header != self.last_header {
                    self.writer.write_line(&(prefix("EVENT") + &header));
                    self.last_header = header;
                }
                // Padded to the longest type, so that the column does not grow later.
                let event_cell = prefix(&format!("{event_type:8}"));
                for row in rows {
                    self.writer.write(&event_cell);
                    self.writer.write_line(&row.line(self.kind.as_deref()));
                }
            }
        }
        self.writer.flush();
        Ok(())
    }
}

fn wrap_in_event(event_type: Option<&str>, object: Value) -> Value {
    match event_type {
        Some(event_type) => tree::json!({"type": event_type, "object": object}),
        None => object,
    }
}

/// In JSON and KYAML an event has its type first, and in JSON it takes one line.
fn render_event(printer: &Printer, event_type: Option<&str>, object: Value) -> Result<String> {
    let quoted_type = event_type.map(|event_type| to_json(&event_type.into()));
    match (&printer.format, quoted_type) {
        (Format::Json, Some(quoted)) => {
            Ok(format!("{{\"type\":{quoted},\"object\":{}}}\n", to_json(&object)))
        }
        (Format::Extra(ExtraFormat::Kyaml), Some(quoted)) => {
            let text = printer.render(&tree::json!({"object": object}), "")?;
            Ok(text.replacen("{\n", &format!("{{\n  type: {quoted},\n"), 1))
        }
        (Format::Message | Format::Name, _) => printer.render(&object, ""),
        _ => printer.render(&wrap_in_event(event_type, object), ""),
    }
}
