//! `kubectl events`: the events of a namespace or an object, oldest first.

use std::rc::Rc;

use apimachinery::fields;
use apimachinery::time::timestamp;
use jiff::Timestamp;
use ordered::StableSort;
use tree::Value;

use crate::cli::{Args, Command, Flag};
use crate::discovery::Resource;
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::output::escape_terminal;
use crate::printer::{Format, Printer};
use crate::rest::{ListOptions, Received};
use crate::table_writer::TableWriter;
use crate::{Context, Error, Result, age, errln, fail, typed};

pub static COMMAND: Command = Command {
    usage: "[--for TYPE/NAME] [--watch] [--types=Normal,Warning] [flags]",
    description: "Prints the events of a namespace, of all namespaces or of one object. The most recent is last.",
    examples: &[
        ("List the events of the current namespace", "kubectl events"),
        ("List the warnings of all namespaces", "kubectl events -A --types=Warning"),
        ("Follow the events of a pod", "kubectl events --for pod/web --watch"),
    ],
    flags: &[
        flags::OUTPUT,
        &[
            flags::ALL_NAMESPACES,
            flags::CHUNK_SIZE,
            Flag::string("for", "Only the events of this object, given as TYPE/NAME"),
            Flag::bool("no-headers", "Leave out the header of the table"),
            Flag::list("types", "Only the events of these types: Normal or Warning"),
            Flag::bool("watch", "Go on printing events as they arrive").short('w'),
        ],
    ],
    run: Some(run),
    ..Command::new("events", "List events")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let all_namespaces = args.bool("all-namespaces");
    let namespace = if all_namespaces { "" } else { context.namespace()? };
    let options = ListOptions {
        chunk_size: args.int("chunk-size"),
        ..ListOptions::fields(object_selector(context, args.string("for"))?)
    };
    let mut output = EventWriter {
        printer: (!args.string("output").is_empty())
            .then(|| Printer::from_flags(args, DryRun::None))
            .transpose()?,
        writer: TableWriter::default(),
        with_namespace: all_namespaces,
        needs_header: !args.bool("no-headers"),
    };
    let types = args.list("types");
    if types.iter().any(|name| !name.eq_ignore_ascii_case("Normal") && !name.eq_ignore_ascii_case("Warning"))
    {
        fail!("valid --types are Normal or Warning");
    }
    let is_selected = |event: &Value| {
        types.is_empty() || types.iter().any(|name| name.eq_ignore_ascii_case(event["type"].text()))
    };
    let (api, resource) = (context.api()?, Resource::builtin("v1", "events"));
    if args.bool("watch") {
        let mut watch = api.stream(options.watch_request(&resource, namespace, "")?)?;
        // As upstream, the command succeeds however the watch ends. A deletion only means that an event expired.
        while let Ok(Received::Event { kind, object }) = watch.next_event(None) {
            if kind != "DELETED" && is_selected(&object) {
                output.print(&object)?;
            }
        }
        return Ok(());
    }
    let mut events = api.list(&resource, namespace, &options)?;
    events.retain(is_selected);
    events.stable_sort_by_cached_key(last_seen);
    match (events.is_empty(), all_namespaces) {
        (true, true) => errln!("No events found."),
        (true, false) => errln!("No events found in {namespace} namespace."),
        (false, _) => output
            .print(&tree::json!({"apiVersion": "v1", "kind": "EventList", "items": Value::from(events)}))?,
    }
    Ok(())
}

/// The field selector for `--for`.
fn object_selector(context: &Context, reference: &str) -> Result<String> {
    let (resource, name) = match reference.split('/').collect::<Vec<_>>()[..] {
        [""] => return Ok(String::new()),
        [_] => fail!("--for must be in resource/name form"),
        [name_of_type, name] => (resource_of(context, name_of_type)?, name),
        _ => fail!("arguments in resource/name form may not have more than one slash"),
    };
    let terms = [("kind", resource.kind.as_str()), ("apiVersion", &resource.api_version()), ("name", name)]
        .map(|(field, value)| format!("involvedObject.{field}={}", fields::escape(value)));
    Ok(if name.is_empty() { String::new() } else { terms.join(",") })
}

/// Upstream prints an unknown type here without `error: `.
fn resource_of(context: &Context, name_of_type: &str) -> Result<Rc<Resource>> {
    context.resource(&name_of_type.to_lowercase()).map_err(|error| match error {
        Error::Message(message) => Error::Exit { code: 1, message },
        other => other,
    })
}

fn last_seen(event: &Value) -> Option<Timestamp> {
    let fields = [&event["series"]["lastObservedTime"], &event["lastTimestamp"], &event["eventTime"]];
    fields.into_iter().find_map(|field| timestamp(field.as_str()?))
}

struct EventWriter {
    /// `None` for the table.
    printer: Option<Printer>,
    writer: TableWriter,
    with_namespace: bool,
    needs_header: bool,
}

impl EventWriter {
    /// Prints an event or a list of events.
    fn print(&mut self, object: &Value) -> Result<()> {
        match &self.printer {
            Some(printer @ Printer { format: Format::Json, .. }) => printer.print_typed(object, "")?,
            Some(printer) => self.writer.write(&printer.render(&typed::normalize(object)?, "")?),
            None => self.write_rows(
                object["items"].as_array().map_or(std::slice::from_ref(object), |list| list.as_slice()),
            ),
        }
        self.writer.flush();
        Ok(())
    }

    fn write_rows(&mut self, events: &[Value]) {
        let now = Timestamp::now();
        let prefix =
            |namespace: &str| if self.with_namespace { format!("{namespace}\t") } else { String::new() };
        if std::mem::take(&mut self.needs_header) {
            self.writer.write_line(&(prefix("NAMESPACE") + "LAST SEEN\tTYPE\tREASON\tOBJECT\tMESSAGE"));
        }
        for event in events {
            self.writer.write_line(&escape_terminal(&(prefix(event.namespace()) + &row(event, now))));
        }
    }
}

fn row(event: &Value, now: Timestamp) -> String {
    let first =
        age::since(&event[if event["eventTime"].is_null() { "firstTimestamp" } else { "eventTime" }], now);
    let repeated =
        |last: &Value, count: &Value| format!("{} (x{} over {first})", age::since(last, now), count.int());
    let interval = match &event["series"] {
        Value::Null if event["count"].int() > 1 => repeated(&event["lastTimestamp"], &event["count"]),
        Value::Null => first.clone(),
        series => repeated(&series["lastObservedTime"], &series["count"]),
    };
    let object = &event["involvedObject"];
    let [event_type, reason, message] = ["type", "reason", "message"].map(|field| event[field].text());
    format!(
        "{interval}\t{event_type}\t{reason}\t{}/{}\t{}",
        object.kind(),
        object["name"].text(),
        message.trim()
    )
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn repeated_events_show_their_count() {
        let (early, late) = ("2020-01-01T00:00:00Z", "2020-01-01T00:09:30Z");
        for (event, expected, last) in [
            (json!({}), "<unknown>", None),
            (
                json!({"firstTimestamp": early, "lastTimestamp": late, "count": 3}),
                "30s (x3 over 10m)",
                Some(late),
            ),
            (json!({"eventTime": early}), "10m", Some(early)),
            (
                json!({"eventTime": early, "series": {"lastObservedTime": late, "count": 2}}),
                "30s (x2 over 10m)",
                Some(late),
            ),
        ] {
            assert_eq!(
                row(&event, timestamp("2020-01-01T00:10:00Z").unwrap()),
                format!("{expected}\t\t\t/\t")
            );
            assert_eq!(last_seen(&event), last.and_then(timestamp));
        }
    }
}
