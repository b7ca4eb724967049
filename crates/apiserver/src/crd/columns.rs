//! Table columns of custom resources, from `additionalPrinterColumns` (upstream's
//! `registry/customresource/tableconvertor`).

use apimachinery::jsonpath::{JsonPath, Search};
use jiff::Timestamp;
use kinds::columns::human_duration;
use tree::{Value, json};

/// Bytes of text per row, after which cells are left empty. A CRD may have any number of columns that each
/// show the whole object.
const MAX_ROW_BYTES: usize = 2 << 20;

/// The table columns of a custom resource.
#[derive(Debug)]
pub struct Columns {
    definitions: tree::List,
    rest: Vec<Column>,
}

#[derive(Debug)]
struct Column {
    kind: Box<str>,
    path: JsonPath,
}

impl Columns {
    /// Parses the columns; the default is one column for the age. As upstream, the list ends at the first
    /// invalid path.
    pub(super) fn new(columns: &Value) -> Columns {
        let mut definitions =
            tree::List::from(vec![json!({"name": "Name", "type": "string", "format": "name",
            "description": "Name of the object, unique within its namespace.", "priority": 0})]);
        let age = json!([{"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp",
            "description": "Time since the object was created."}]);
        let given = columns.as_array().filter(|list| !list.is_empty());
        let mut rest = Vec::new();
        for column in given.or(age.as_array()).into_iter().flatten() {
            let text = |field: &str| column[field].as_str().unwrap_or_default();
            let path = text("jsonPath");
            let Ok(read) = JsonPath::parse(path) else { break };
            let description = match text("description") {
                "" => format!("Custom resource definition column (in JSONPath format): {path}"),
                own => own.to_owned(),
            };
            definitions.push(json!({"name": text("name"), "type": text("type"), "format": text("format"),
                "description": description, "priority": column["priority"].as_i64().unwrap_or(0)}));
            rest.push(Column { kind: text("type").into(), path: read });
        }
        Columns { definitions, rest }
    }

    /// As `meta/v1.TableColumnDefinition`.
    pub fn definitions(&self) -> &[Value] {
        &self.definitions
    }

    /// The cells of one object, one per column.
    pub fn cells(&self, object: &Value, now: Timestamp) -> tree::List {
        let mut cells = vec![object["metadata"]["name"].clone()];
        let (mut search, mut text) = (Search::default(), 0);
        cells.extend(self.rest.iter().map(|column| {
            let path = (text < MAX_ROW_BYTES).then_some(&column.path);
            let found = path.and_then(|path| search.find(path, object).first().copied());
            let cell = found.map_or(Value::Null, |value| cell(&column.kind, value, now));
            text += cell.as_str().map_or(0, str::len);
            cell
        }));
        cells.into()
    }
}

fn cell(kind: &str, value: &Value, now: Timestamp) -> Value {
    match (kind, value) {
        (_, Value::Null) => Value::Null,
        ("string", Value::String(_)) => value.clone(),
        ("string", other) => other.to_string().into(),
        ("integer", Value::Number(number)) => {
            number.as_i64().or_else(|| number.as_f64().map(|f| f as i64)).into()
        }
        ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => value.clone(),
        // Go's zero time.
        ("date", Value::String(text)) if matches!(&**text, "" | "null" | "0001-01-01T00:00:00Z") => {
            "<unknown>".into()
        }
        ("date", Value::String(text)) => match text.parse::<Timestamp>() {
            Ok(time) => human_duration(now.as_second() - time.as_second()).into(),
            Err(_) => "<invalid>".into(),
        },
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_by_type() {
        let columns = json!([
            {"name": "S", "type": "string", "jsonPath": ".spec.s"},
            {"name": "O", "type": "string", "jsonPath": ".spec.o"},
            {"name": "I", "type": "integer", "jsonPath": ".spec.i", "priority": 1},
            {"name": "B", "type": "boolean", "jsonPath": ".spec.b"},
            {"name": "Bad", "type": "boolean", "jsonPath": ".spec.s"},
            {"name": "D", "type": "date", "jsonPath": ".metadata.creationTimestamp"},
            {"name": "None", "type": "date", "jsonPath": ".status.no"},
            {"name": "X", "type": "date", "jsonPath": ".spec.s"},
        ]);
        let columns = Columns::new(&columns);
        let now: Timestamp = "2024-01-01T00:01:00Z".parse().unwrap();
        let object = json!({"metadata": {"name": "n", "creationTimestamp": "2024-01-01T00:00:00Z"},
            "spec": {"s": "text", "o": {"a": 1}, "i": 7, "b": true}});
        let cells = columns.cells(&object, now);
        assert_eq!(
            cells,
            [
                json!("n"),
                json!("text"),
                json!("{\"a\":1}"),
                json!(7),
                json!(true),
                Value::Null,
                json!("60s"),
                Value::Null,
                json!("<invalid>"),
            ]
        );
        assert_eq!(columns.definitions()[3]["priority"], 1);
        assert_eq!(Columns::new(&Value::Null).cells(&object, now), [json!("n"), json!("60s")]);
        assert_eq!(cell("date", &json!("0001-01-01T00:00:00Z"), now), "<unknown>");
    }

    #[test]
    fn columns_end_before_a_path_that_cannot_be_read() {
        let given: Value = [".a", ".b[", ".c"]
            .into_iter()
            .map(|path| json!({"name": "n", "type": "integer", "jsonPath": path}))
            .collect();
        let columns = Columns::new(&given);
        assert_eq!(columns.definitions().len(), 2);
        let object = json!({"metadata": {"name": "n"}, "a": 1, "c": 3});
        assert_eq!(columns.cells(&object, Timestamp::UNIX_EPOCH), [json!("n"), json!(1)]);
    }

    #[test]
    fn many_columns_do_not_multiply_an_object() {
        let filled = |path: &str, spec: Value| {
            let columns = vec![json!({"name": "a", "type": "string", "jsonPath": path}); 20_000];
            let cells = Columns::new(&columns.into()).cells(&json!({"spec": spec}), Timestamp::UNIX_EPOCH);
            cells.iter().filter(|cell| !cell.is_null()).count()
        };
        assert_eq!(filled(".spec", json!(["x".repeat(1 << 20)])), 2);
        assert_eq!(filled("..x", json!({"x": 1, "many": vec![0; 100_000]})), 2);
        assert_eq!(filled(".spec.x", json!({"x": 1})), 20_000);
    }
}
