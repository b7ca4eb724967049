//! CEL device selectors: their environment, validation and evaluation (KEP-4381; upstream's
//! `dynamic-resource-allocation/cel`).

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use api::dynamic_resources::v1::{Device, DeviceAttribute};
use apimachinery::quantity::Quantity;
use cel::{DeclType, Environment, Lookup, Map, Program, Text, Type, Value};
use ordered::CollectOrdered;

/// The maximum estimated cost of one evaluation.
const MAX_COST: u64 = 1_000_000;
/// The maximum number of attributes, and of capacities, of one device.
const MAX_ATTRIBUTES: u64 = 32;
/// The maximum lengths of a driver name and of a string attribute.
const DRIVER: u64 = 63;
const TEXT: u64 = 64;

/// Why an expression is rejected.
#[derive(Debug, PartialEq, Eq)]
pub enum SelectorError {
    /// It does not compile, or its result is not a boolean.
    Invalid(String),
    TooComplex,
}

/// Declares `device`, with its driver, and its attributes and capacities by domain and name.
static ENVIRONMENT: LazyLock<Environment> = LazyLock::new(|| {
    let by_name =
        |value: DeclType| DeclType::map(DeclType::map(value, Some(MAX_ATTRIBUTES)), Some(MAX_ATTRIBUTES));
    let fields = [
        ("driver", DeclType::plain(Type::String).with_max_elements(DRIVER)),
        ("allowMultipleAllocations", DeclType::plain(Type::Bool).with_max_elements(1)),
        ("attributes", by_name(DeclType::dynamic().with_max_elements(TEXT))),
        ("capacity", by_name(DeclType::plain(Type::structure("kubernetes.Quantity")))),
    ];
    let fields = fields.map(|(name, kind)| (name.to_owned(), kind));
    let device = DeclType::object("kubernetes.DRADevice", fields);
    Environment::new().with_bindings().with_variable("device", device.into())
});

/// Why an expression is invalid; `None` if it is valid.
pub fn validation_error(source: &str) -> Option<SelectorError> {
    let invalid = |why: String| Some(SelectorError::Invalid(why));
    let compiled = match cel::compile(source, &ENVIRONMENT) {
        Ok(compiled) => compiled,
        Err(issues) => return invalid(format!("compilation failed: {issues}")),
    };
    match compiled.result() {
        Type::Bool | Type::Dyn => {}
        other => return invalid(format!("must evaluate to bool or the unknown type, not {other}")),
    }
    if let Err(why) = compiled.program(&ENVIRONMENT) {
        return invalid(format!("program instantiation failed: {why}"));
    }
    (compiled.estimate(&ENVIRONMENT).max > MAX_COST).then_some(SelectorError::TooComplex)
}

/// A compiled selector.
pub struct Selector {
    program: Program,
}

/// Attributes or capacities by domain. A domain that the device does not use is empty, not absent.
struct Domains<'a>(BTreeMap<&'a str, Value<'a>>);

impl Lookup for Domains<'_> {
    fn get(&self, name: &str) -> Option<cel::Result<Value<'_>>> {
        Some(Ok(self.0.get(name).cloned().unwrap_or_else(|| Value::map([]))))
    }

    fn names(&self) -> Vec<&str> {
        self.0.keys().copied().collect()
    }
}

/// Values by domain and name; names without a domain belong to the driver.
fn by_domain<'a>(driver: &'a str, values: Vec<(&'a str, Value<'a>)>) -> Domains<'a> {
    let mut domains: BTreeMap<&str, Vec<(Value, Value)>> = BTreeMap::new();
    for (name, value) in values {
        let (domain, name) = name.split_once('/').unwrap_or((driver, name));
        domains.entry(domain).or_default().push((Value::string(name), value));
    }
    Domains(domains.into_iter().map(|(domain, values)| (domain, Value::map(values))).collect_map())
}

fn attribute(attribute: &DeviceAttribute) -> Result<Value<'_>, String> {
    match attribute {
        DeviceAttribute { int: Some(it), .. } => Ok(Value::Int(*it)),
        DeviceAttribute { bool: Some(it), .. } => Ok(Value::Bool(*it)),
        DeviceAttribute { string: Some(it), .. } => Ok(Value::String(Text::Borrowed(it))),
        DeviceAttribute { version: Some(it), .. } => {
            Value::semver(it).map_err(|why| format!("parse semantic version: {why}"))
        }
        _ => Err("unsupported attribute value".to_owned()),
    }
}

impl Selector {
    /// # Errors
    /// Those of [`validation_error`], except for the cost limit.
    pub fn compile(source: &str) -> Result<Selector, String> {
        let compiled =
            cel::compile(source, &ENVIRONMENT).map_err(|issues| format!("compilation failed: {issues}"))?;
        let program = compiled.program(&ENVIRONMENT);
        Ok(Selector { program: program.map_err(|why| format!("program instantiation failed: {why}"))? })
    }

    /// Whether it selects a device of this driver.
    ///
    /// # Errors
    /// Evaluation failed, for example on an attribute that the device lacks.
    pub fn matches(&self, driver: &str, device: &Device) -> Result<bool, String> {
        let mut attributes = Vec::new();
        for (name, value) in device.attributes.iter().flatten() {
            let value = attribute(value).map_err(|why| format!("attribute {name}: {why}"))?;
            attributes.push((name.as_str(), value));
        }
        let amount = |text: &str| Quantity::parse(text).map(|it| Value::Quantity(Arc::new(it))).ok();
        let capacity = device.capacity.iter().flatten();
        let capacity =
            capacity.filter_map(|(name, it)| Some((name.as_str(), amount(&it.value.0)?))).collect();
        let (attributes, capacity) = (by_domain(driver, attributes), by_domain(driver, capacity));
        let shared = device.allow_multiple_allocations.unwrap_or(false);
        let device = Value::map([
            (Value::string("driver"), Value::string(driver)),
            (Value::string("allowMultipleAllocations"), Value::Bool(shared)),
            (Value::string("attributes"), Value::Map(Map::Lazy(&attributes))),
            (Value::string("capacity"), Value::Map(Map::Lazy(&capacity))),
        ]);
        let variables = [Some(device)];
        let outcome = self.program.evaluate(&variables, MAX_COST);
        let value = outcome.value.map_err(|error| error.to_string())?;
        value
            .as_bool()
            .ok_or_else(|| format!("CEL result of type {} could not be converted to bool", value.type_name()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows of upstream's `compile_test.go`.
    #[test]
    fn expressions() {
        let check = |source: &str, expect: &str| {
            let got = match validation_error(source) {
                None => String::new(),
                Some(SelectorError::TooComplex) => "too complex".to_owned(),
                Some(SelectorError::Invalid(why)) => why.lines().next().unwrap_or_default().to_owned(),
            };
            assert_eq!(got, expect, "{source}");
        };
        for (source, expect) in [
            ("true", ""),
            ("2 == 2", ""),
            (r#"device.driver == "dra.example.com""#, ""),
            (r#"device.attributes["dra.example.com"]["model"].startsWith("a")"#, ""),
            (r#"device.attributes["dra.example.com"].version.isGreaterThan(semver("0.0.1"))"#, ""),
            (r#"device.capacity["dra.example.com"].memory.isGreaterThan(quantity("1Mi"))"#, ""),
            (r#"cel.bind(dra, device.attributes["dra.example.com"], dra.oneBool && dra.anotherBool)"#, ""),
            (r#"device.attributes["dra.example.com"].oneBool"#, ""),
            ("device.allowMultipleAllocations == true", ""),
            (
                "true ||",
                "compilation failed: ERROR: <input>:1:8: Syntax error: mismatched input '<EOF>' expecting \
                         {'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, \
                         IDENTIFIER}",
            ),
            ("\"hello\"", "must evaluate to bool or the unknown type, not string"),
            ("device.attrs", "compilation failed: ERROR: <input>:1:7: undefined field 'attrs'"),
            (
                r#"device.attributes["a"].map(s, s.lowerAscii()).map(s, s.size()).sum() == 0 && device.attributes["a"].map(s, s.lowerAscii()).map(s, s.size()).sum() == 0 && device.attributes["b"].all(a, device.attributes["b"].all(b, device.attributes["c"].all(c, device.attributes["c"].all(d, (a + b + c + d).matches('x+y')))))"#,
                "too complex",
            ),
        ] {
            check(source, expect);
        }
    }

    /// More rows of that file: `attributes` and `capacity` of a device of the driver `dra.example.com`.
    #[test]
    fn devices() {
        let check = |attributes: tree::Value, capacity: &str, source: &str, expect: Result<bool, &str>| {
            let capacity = match capacity {
                "" => tree::json!({}),
                amount => tree::json!({"name": {"value": amount}}),
            };
            let device = tree::json!({"name": "d", "attributes": attributes, "capacity": capacity});
            let device: Device = tree::from_value(device).unwrap();
            let got = Selector::compile(source).and_then(|it| it.matches("dra.example.com", &device));
            assert_eq!(got.as_ref().copied().map_err(|error| &**error), expect, "{source} of {device:?}");
        };
        let none = || tree::json!({});
        let name = |kind: &str, value: tree::Value| tree::json!({"name": {kind: value}});
        let yes = || name("bool", true.into());
        check(none(), "", "true", Ok(true));
        check(none(), "", r#"device.driver == "dra.example.com""#, Ok(true));
        check(none(), "", r#"device.driver == """#, Ok(false));
        let absent = r#"device.attributes["no-such-domain"].noSuchAttr.isGreaterThan(quantity("0"))"#;
        check(none(), "", absent, Err("no such key: noSuchAttr"));
        check(yes(), "", r#""no-such-domain" in device.attributes"#, Ok(false));
        check(yes(), "", r#""dra.example.com" in device.attributes"#, Ok(true));
        check(yes(), "", r#"device.attributes["dra.example.com"].name"#, Ok(true));
        check(yes(), "", r#"cel.bind(dra, device.attributes["dra.example.com"], dra.name)"#, Ok(true));
        let other = tree::json!({"other.example.com/name": {"bool": true}});
        check(other, "", r#"device.attributes["other.example.com"].name"#, Ok(true));
        check(name("int", 1.into()), "", r#"device.attributes["dra.example.com"].name > 0"#, Ok(true));
        let fish = r#"device.attributes["dra.example.com"].name == "fish""#;
        check(name("string", "fish".into()), "", fish, Ok(true));
        check(name("string", "bird".into()), "", fish, Ok(false));
        let newer = r#"device.attributes["dra.example.com"].name.isGreaterThan(semver("0.0.1"))"#;
        check(name("version", "1.0.0".into()), "", newer, Ok(true));
        check(
            name("strings", ["x"].as_slice().into()),
            "",
            "true",
            Err("attribute name: unsupported attribute value"),
        );
        let more = r#"device.capacity["dra.example.com"].name.isGreaterThan(quantity("1Ki"))"#;
        check(none(), "1Mi", more, Ok(true));
        check(none(), "1", more, Ok(false));
        check(none(), "", &format!(r#"!("name" in device.capacity["dra.example.com"]) || {more}"#), Ok(true));
        check(yes(), "", r#"device.attributes.exists_one(x, x == "dra.example.com")"#, Ok(true));
        check(yes(), "", r#"device.attributes["dra.example.com"].exists_one(x, x == "name")"#, Ok(true));
        check(none(), "1", r#"device.capacity.exists_one(x, x == "dra.example.com")"#, Ok(true));
        check(none(), "", "device.allowMultipleAllocations == false", Ok(true));
        let ten = "[1, 2, 3, 4, 5, 6, 7, 8, 9, 10]";
        let deep = (0..7).map(|depth| format!("{ten}.all(x{depth}, ")).collect::<String>();
        let expensive = format!("{deep}int('1'.find('[0-9]*')) < 100{}", ")".repeat(7));
        check(none(), "", &expensive, Err("operation cancelled: actual cost limit exceeded"));
    }
}
