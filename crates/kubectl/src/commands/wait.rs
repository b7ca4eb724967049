//! `kubectl wait`.

use std::time::{Duration, Instant};

use apimachinery::patch::strategic_merge::go_print;
use go_compat::quote;
use tree::Value;

use crate::cli::{Args, Command, Flag};
use crate::flags::{self, DryRun};
use crate::formats::jsonpath::{JsonPathTemplate, relaxed_expression};
use crate::object::ValueExt as _;
use crate::printer::Printer;
use crate::query::{Item, Query};
use crate::rest::Api;
use crate::{Context, Error, Result, error, fail};

const TIMED_OUT: &str = "timed out waiting for the condition";
/// What a negative timeout means.
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
const CREATE_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub static COMMAND: Command = Command {
    usage: "(TYPE/NAME | TYPE -l SELECTOR | TYPE --all | -f FILE) --for=CONDITION",
    description: "A condition is create, delete, condition=TYPE[=STATUS] or jsonpath={PATH}[=VALUE].\n\
                  Several are awaited in turn, within one timeout.",
    examples: &[
        ("Wait until a pod is ready", "kubectl wait pod/web --for=condition=Ready"),
        ("Wait for a field's value", "kubectl wait pvc/data --for=jsonpath='{.status.phase}'=Bound"),
        ("Wait until a namespace is gone", "kubectl wait namespace/test --for=delete --timeout=2m"),
    ],
    flags: &[
        flags::OUTPUT,
        &[
            Flag::array("for", "The condition"),
            Flag::duration(
                "timeout",
                "Give up after this long; 0 checks once, and a negative value waits a week",
            )
            .default("30s"),
            flags::FILES[0],
            flags::FILES[2].default("true"),
            flags::SELECTOR,
            flags::FIELD_SELECTOR,
            flags::ALL,
            flags::ALL_NAMESPACES,
            Flag::bool("local", "").unsupported("waiting needs the server"),
        ],
    ],
    run: Some(run),
    ..Command::new("wait", "Wait for a condition of objects")
};

enum Condition {
    Created,
    Deleted,
    Status {
        name: String,
        status: String,
    },
    /// Without a value, any value meets it.
    Field {
        path: JsonPathTemplate,
        value: Option<String>,
    },
}

impl Condition {
    fn parse(text: &str) -> Result<Condition> {
        match (text.to_lowercase().as_str(), text.split_once('=')) {
            ("create", _) => Ok(Condition::Created),
            ("delete", _) => Ok(Condition::Deleted),
            (_, Some(("condition", condition))) => {
                let (name, status) = condition.split_once('=').unwrap_or((condition, "true"));
                Ok(Condition::Status { name: name.to_lowercase(), status: status.to_lowercase() })
            }
            (_, Some(("jsonpath", comparison))) => Condition::parse_field(comparison),
            _ => fail!("unrecognized condition: {}", quote(text)),
        }
    }

    fn parse_field(comparison: &str) -> Result<Condition> {
        const EXAMPLE: &str = "--for=jsonpath='{.status.readyReplicas}'";
        // `==` belongs to a filter in the path.
        let parts: Vec<String> =
            comparison.replace("==", "\0").split('=').map(|part| part.replace('\0', "==")).collect();
        if parts.len() > 2 {
            fail!("jsonpath wait format must be {EXAMPLE}=3 or {EXAMPLE}");
        }
        let expression = relaxed_expression(&parts[0])?;
        let value = parts.get(1).map(|value| value.trim_matches(['\'', '"']));
        if value == Some("") {
            fail!("jsonpath wait has to have a value after equal sign, like {EXAMPLE}=3");
        }
        if expression.is_empty() {
            fail!("jsonpath expression cannot be empty");
        }
        Ok(Condition::Field {
            path: JsonPathTemplate::parse(&expression, true)?,
            value: value.map(|value| value.trim().to_owned()),
        })
    }

    /// Whether an object that exists meets the condition.
    fn is_met(&self, object: &Value) -> Result<bool> {
        match self {
            Condition::Created => Ok(true),
            Condition::Deleted => Ok(false),
            Condition::Status { name, status } => {
                let mut conditions = object["status"]["conditions"].items().iter();
                let Some(found) = conditions.find(|found| found["type"].text().to_lowercase() == *name)
                else {
                    return Ok(false);
                };
                let observed =
                    found["observedGeneration"].as_i64().or(object["status"]["observedGeneration"].as_i64());
                let is_stale =
                    observed.is_some_and(|observed| observed < object["metadata"]["generation"].int());
                Ok(!is_stale && found["status"].text().to_lowercase() == *status)
            }
            Condition::Field { path, value } => {
                let lists = path.find(object)?;
                match (lists.first().map_or(&[][..], Vec::as_slice), value) {
                    ([], _) => Ok(false),
                    _ if lists.len() > 1 => fail!("given jsonpath expression matches more than one list"),
                    ([_], None) => Ok(true),
                    ([Value::Object(_) | Value::Array(_)], _) => {
                        fail!("jsonpath leads to a nested object or list which is not supported")
                    }
                    ([found], Some(value)) => Ok(go_print(found).trim() == value),
                    _ => fail!("given jsonpath expression matches more than one value"),
                }
            }
        }
    }
}

fn run(context: &Context, args: &Args) -> Result<()> {
    let printer = Printer::from_flags(args, DryRun::None)?;
    let conditions =
        args.list("for").iter().map(|text| Condition::parse(text)).collect::<Result<Vec<_>>>()?;
    if conditions.is_empty() {
        fail!("unrecognized condition: []");
    }
    let timeout = if args.nanoseconds("timeout") < 0 { WEEK } else { args.duration("timeout") };
    let deadline = (!timeout.is_zero()).then(|| Instant::now() + timeout);
    let query = Query { latest: true, ..Query::from_flags(context, args, &args.positional)? };
    let for_deletion = conditions.iter().any(|condition| matches!(condition, Condition::Deleted));
    let (items, mut unreadable) =
        match conditions.iter().any(|condition| matches!(condition, Condition::Created)) {
            true => (wait_for_creation(&query, deadline)?, Vec::new()),
            false => {
                let (items, result) = query.collect();
                (items, result.err().map(Error::into_list).unwrap_or_default())
            }
        };
    unreadable.retain(|error| !(for_deletion && error.is_not_found()));
    if items.is_empty() && unreadable.is_empty() && !for_deletion {
        fail!("no matching resources found");
    }
    let wait_for_all = |item: &Item| {
        conditions.iter().try_for_each(|condition| {
            printer.print(&wait(context.api()?, item, condition, deadline)?, "condition met")
        })
    };
    let failed: Vec<Error> = items.iter().filter_map(|item| wait_for_all(item).err()).collect();
    Error::aggregate(unreadable.into_iter().chain(failed))
}

fn wait_for_creation(query: &Query<'_>, deadline: Option<Instant>) -> Result<Vec<Item>> {
    loop {
        match query.items() {
            Ok(items) if !items.is_empty() => return Ok(items),
            Err(error) if !error.clone().into_list().iter().all(Error::is_not_found) => return Err(error),
            _ if deadline.is_none_or(|deadline| deadline <= Instant::now()) => fail!("{TIMED_OUT}"),
            _ => std::thread::sleep(CREATE_POLL_INTERVAL),
        }
    }
}

/// Returns the object as it was when it met the condition. Without a deadline, it is checked once.
fn wait(api: &Api, item: &Item, condition: &Condition, deadline: Option<Instant>) -> Result<Value> {
    if item.name.is_empty() {
        fail!("resource name must be provided");
    }
    if condition.is_met(&item.object)? {
        return Ok(item.object.clone());
    }
    if deadline.is_none() {
        fail!("condition not met for {}", item.plural_and_name());
    }
    let met = api.wait_until(&item.resource, &item.namespace, &item.name, deadline, |current| {
        match (condition, current) {
            (Condition::Deleted, Some(current))
                if current["metadata"]["uid"] == item.object["metadata"]["uid"] =>
            {
                Ok(None)
            }
            (Condition::Deleted, _) => Ok(Some(item.object.clone())),
            (_, Some(current)) => Ok(condition.is_met(current)?.then(|| current.clone())),
            (_, None) => Ok(None),
        }
    });
    met?.ok_or_else(|| error!("{TIMED_OUT} on {}", item.plural_and_name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_met_by_current_status_only() {
        let object = tree::json!({"metadata": {"generation": 2}, "status": {"replicas": 3, "conditions": [
            {"type": "Ready", "status": "True"},
            {"type": "Failed", "status": "False"},
            {"type": "Old", "status": "True", "observedGeneration": 1},
        ]}});
        for (text, expected) in [
            ("condition=ready", true),
            ("condition=Failed", false),
            ("condition=Failed=false", true),
            ("condition=Old", false),
            ("jsonpath={.status.replicas}=3", true),
            ("jsonpath=.status.replicas", true),
            ("jsonpath={.status.missing}", false),
            (r#"jsonpath={.status.conditions[?(@.type=="Failed")].status}=False"#, true),
        ] {
            assert_eq!(Condition::parse(text).unwrap().is_met(&object).unwrap(), expected, "{text}");
        }
    }
}
