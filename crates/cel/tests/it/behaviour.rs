//! Tests for what the tables cannot cover: budgets, malicious expressions, the authorizer, mutation and lazy
//! variables.

use std::sync::{Arc, Mutex};

use cel::authz::{self, Attributes, Authorizer, Check, CheckPrincipal, Decision, Resource};
use cel::{Allowance, DeclType, Environment, Error, Lookup, Result, Type, Value};
use tree::json;

fn evaluate(source: &str, limit: u64) -> std::result::Result<String, String> {
    let environment = Environment::new();
    let compiled = cel::compile(source, &environment).map_err(|it| it.to_string())?;
    let program = compiled.program(&environment)?;
    program.evaluate(&[], limit).value.map(|it| it.show()).map_err(|it| it.to_string())
}

#[test]
fn only_stored_expressions_have_includes() {
    assert!(evaluate("[1].includes(1)", 100).unwrap_err().contains("undeclared reference to 'includes'"));
    let environment = Environment::new().for_stored_expressions();
    for (source, expected) in [
        ("[1, 2].includes(2)", true),
        ("[1, 2].includes('2')", false),
        ("'ab'.includes('ab')", true),
        ("'ab'.includes('a')", false),
        ("[[1]].includes([1]) && ![1].includes([1])", true),
    ] {
        let program = cel::compile(source, &environment).unwrap().program(&environment).unwrap();
        assert_eq!(program.evaluate(&[], 100).value.unwrap().show(), expected.to_string(), "{source}");
    }
}

#[test]
fn a_resources_names_have_a_limit_in_estimates() {
    let cost = |metadata: tree::Value, field: &str| {
        let schema = json!({"type": "object", "properties": {"metadata": metadata}});
        let declared = DeclType::from_schema(&schema, true).unwrap().named("selfType");
        let environment = Environment::new().with_variable("self", declared.into());
        let source = format!("self.metadata.{field}.contains('a')");
        cel::compile(&source, &environment).unwrap().estimate(&environment).max
    };
    let limited = |length: u64| json!({"type": "object", "properties": {"name": {"type": "string", "maxLength": length}}});
    // Three for the selection, and a tenth of four bytes for each character.
    assert_eq!(cost(json!({"type": "object"}), "name"), 3 + 102);
    assert_eq!(cost(json!({"type": "object"}), "generateName"), 3 + 101);
    assert_eq!([cost(limited(10), "name"), cost(limited(1000), "name")], [3 + 4, 3 + 102]);
}

#[test]
fn arguments_out_of_range() {
    for (source, expected) in [
        ("lists.range(1000001)", Err("lists.range: size 1000001 exceeds maximum allowed (1000000)")),
        ("['é'.indexOf('', 5), 'é'.lastIndexOf('', 5)] == [1, 1]", Ok("true")),
        ("'a'.indexOf('', -1)", Err("index out of range: -1")),
        ("timestamp(0).getHours('+01:60')", Err("timezone offset minutes out of range [0, 59]: +01:60")),
        ("dyn(1).orValue(2)", Err("no such overload")),
    ] {
        assert_eq!(evaluate(source, 100), expected.map(str::to_owned).map_err(str::to_owned), "{source}");
    }
}

#[test]
fn budgets() {
    let spends = "lists.range(1000).all(x, lists.range(1000).all(y, x + y >= 0))";
    for (source, limit) in [
        (spends, 1_000_000),
        ("lists.range(1000000).size() > 0", 1_000_000),
        ("lists.range(100).map(x, x).size() == 100", 1_000),
        // No operator swallows it.
        ("true || lists.range(100).all(x, x >= 0)", u64::MAX),
        ("lists.range(1000).all(x, x >= 0) || true", 100),
        ("[1].exists(i, lists.range(1000).all(x, x >= 0)) || true", 100),
    ] {
        let expect = if limit == u64::MAX {
            Ok("true".to_owned())
        } else {
            Err("operation cancelled: actual cost limit exceeded".to_owned())
        };
        assert_eq!(evaluate(source, limit), expect, "{source}");
    }
}

/// Expressions at the limits of depth and length must give a result or an error, within bounded memory and
/// stack. Without limits, most of these would crash the process or run for hours.
#[test]
fn short_expressions_that_grow() {
    let wrapped = format!("{}x{}", "[".repeat(20), "]".repeat(20));
    let doubled = |first: &str, next: &str, body: &str| {
        format!(
            "cel.bind(a, {first}, {}{body}{})",
            format!("cel.bind(a, {next}, ").repeat(40),
            ")".repeat(40)
        )
    };
    let late = (0..30).map(|n| format!("[].all(v{n}, ")).collect::<String>()
        + &(0..29).map(|n| format!("v{n} == {{v{0}: v{0}}} && ", n + 1)).collect::<String>()
        + "true"
        + &")".repeat(30);
    let free = format!("l.exists_one(a, l.exists_one(b, {}false))", "false || ".repeat(20));
    for (source, expect) in [
        (format!("[1]{}", ".map(a, {a: a})".repeat(40)), "types of the expression are too large"),
        (late, "types of the expression are too large"),
        (format!("[1]{}", format!(".map(x, {wrapped})").repeat(60)), "types of the expression are too large"),
        (format!("[1]{}", format!(".map(x, dyn({wrapped}))").repeat(60)), "nested too deeply"),
        (r"''.matches(r'\pL{200}') || ".repeat(400) + "true", "regular expressions are too large"),
        (r"[r'(\pL{1000}){1000}'].all(p, ''.matches(p))".to_owned(), "cost limit"),
        (format!("'{}'.findAll('b{{999}}|a').size()", "a".repeat(20_000)), "cost limit"),
        (r"''.matches(r'^\pL{1,1000}$')".to_owned(), "regular expressions are too large"),
        (
            r"'a'.matches(r'^[^\p{Cc}\p{Zl}\p{Zp}]{0,1000}$') && 'a'.matches(r'^[\pL\pZ\pN_]{0,256}$')"
                .to_owned(),
            "true",
        ),
        ("[lists.range(50000)].all(a, a.all(i, !sets.intersects(a, [])))".to_owned(), "true"),
        (format!("cel.bind(l, lists.range(100000), {free})"), "cost limit"),
        (doubled("[1]", "a + a", "sets.intersects(a, [])"), "cost limit"),
        (doubled(&format!("dyn('{}')", "x".repeat(999)), "dyn([a, a])", "'%s'.format([a])"), "cost limit"),
    ] {
        let environment = Environment::new().with_bindings();
        let program = cel::compile(&source, &environment).map_err(|it| it.to_string());
        let result = program.and_then(|compiled| compiled.program(&environment)).map(|program| {
            program.evaluate(&[], 1_000_000).value.map_or_else(|it| it.to_string(), |it| it.show())
        });
        let result = result.unwrap_or_else(|why| why);
        assert!(
            result == expect || expect != "true" && result.contains(expect),
            "{source:.80}: {result:.200}"
        );
    }
    let unordered = format!("[2.0, 1.0, 1.0, 1.0, double('NaN'){}].sort()[22]", ", 1.0".repeat(19));
    assert_eq!(evaluate(&unordered, 1_000_000).as_deref(), Ok("2"));
    for pattern in ["{".repeat(3_000_000), r"(?i)[a\S]".repeat(7000)] {
        assert!(cel::re2::compile(&pattern).is_err_and(|why| why.contains("too large")));
    }
}

/// `a` and `b`, equal lists of one long list, and a long `text`.
fn bulky() -> (Environment, [tree::Value; 3]) {
    let environment = Environment::new().with("a", Type::Dyn).with("b", Type::Dyn).with("text", Type::Dyn);
    let nested = || {
        let long: tree::Value = (0..10_000).map(|_| json!(0)).collect();
        std::iter::once(long).collect::<tree::Value>()
    };
    (environment, [nested(), nested(), "a".repeat(1 << 20).into()])
}

/// Each of these costs almost nothing, however much data it traverses.
#[test]
fn work_without_a_price_is_counted() {
    let (environment, data) = bulky();
    let variables = data.each_ref().map(|it| Some(Value::json(it)));
    for body in [
        "a == b",
        "!(a != b)",
        "a[0] in b",
        "{'k': a} == {'k': b}",
        "sets.contains(a, b)",
        "sets.intersects(a, b)",
        "[a, b].distinct().size() == 1",
        "a.flatten().size() > 0",
        "{a: 1}.size() == 1",
        "[text] == [text]",
        "[text, text].sort().size() == 2",
        "size(text) > 0",
        "!(text in ['a', 'b'])",
        "{'k': true}[text] || true",
    ] {
        for (times, expect) in [(3, Ok(Some(true))), (300, Err(Error::CostExceeded))] {
            let source = format!("lists.range({times}).all(i, {body})");
            let program = cel::compile(&source, &environment).unwrap().program(&environment).unwrap();
            let result = program.evaluate(&variables, 50_000).value.map(|it| it.as_bool());
            assert_eq!(result, expect, "{source}");
        }
    }
}

#[test]
fn both_forms_of_matches_cost_the_same() {
    let environment =
        Environment::new().with_variable("text", DeclType::plain(Type::String).with_max_elements(99).into());
    for source in ["matches(text, 'b')", "text.matches('b')"] {
        let compiled = cel::compile(source, &environment).unwrap();
        let program = compiled.program(&environment).unwrap();
        let cost = program.evaluate(&[Some(Value::string("a".repeat(49)))], 100).cost;
        assert_eq!((compiled.estimate(&environment).max, cost), (1 + 10, 1 + 5), "{source}");
    }
}

#[test]
fn find_all_is_charged_for_what_it_can_read_again() {
    let environment = Environment::new().with("text", Type::String);
    let found = |pattern: &str, text: String| {
        let source = format!("text.findAll(r'{pattern}').size()");
        let program = cel::compile(&source, &environment).unwrap().program(&environment).unwrap();
        let variables = [Some(Value::string(text))];
        program.evaluate(&variables, 1_000_000).value.map(|it| it.as_int())
    };
    for pattern in ["[a-z]+", r"\b\w+\b", r"\S+\s*", "[a-z]+ "] {
        assert_eq!(found(pattern, "letters ".repeat(1 << 17)), Ok(Some(1 << 17)), "{pattern}");
    }
    // Each search goes to the end. The second branch only makes the steps run out sooner.
    assert_eq!(found(".*[^A-Z]|b{999}|[A-Z]", "A".repeat(1 << 16)), Err(Error::CostExceeded));
}

/// For a list of unknown type, `in` costs one. The step limit here allows 720,000 items, but not twice as
/// many.
#[test]
fn a_plain_item_that_is_searched_is_one_step() {
    let environment = Environment::new().with("a", Type::Dyn);
    let program = cel::compile("a.all(x, x in a)", &environment).unwrap().program(&environment).unwrap();
    let numbers: tree::Value = (0..1200_i64).map(tree::Value::from).collect();
    let names: tree::Value = (0..1200).map(|n| tree::Value::from(format!("name-{n}"))).collect();
    for list in [&numbers, &names] {
        let variables = [Some(Value::json(list))];
        assert_eq!(program.evaluate(&variables, 12_000).value.map(|it| it.as_bool()), Ok(Some(true)));
    }
}

#[test]
fn free_steps_are_shared() {
    let (environment, data) = bulky();
    let variables = data.each_ref().map(|it| Some(Value::json(it)));
    let program = cel::compile("a == b", &environment).unwrap().program(&environment).unwrap();
    let allowance = Allowance::default();
    let costs: Vec<u64> =
        (0..50).map(|_| program.evaluate_with(&variables, 1_000_000, &allowance).cost).collect();
    assert_eq!(costs[..10], [3; 10]);
    assert!(costs[49] > 1000, "{costs:?}");
}

#[test]
fn hostile() {
    let nested = |open: &str, inner: &str, close: &str, count: usize| {
        format!("{}{inner}{}", open.repeat(count), close.repeat(count))
    };
    let chained = |first: &str, next: &str, count: usize| format!("{first}{}", next.repeat(count));
    for source in [
        nested("(", "1", ")", 200),
        nested("(", "1", ")", 100_000),
        nested("[", "1", "]", 240),
        nested("{1:", "1", "}", 240),
        nested("size([", "1", "])", 120),
        nested("!(", "true", ")", 200),
        nested("-(", "1", ")", 200),
        nested("[1].map(x, ", "x", ")", 100),
        nested("[1].map(x, ", "x", ")", 200),
        nested("[[1].all(x, ", "true", ")][0]", 80),
        nested("true ? (", "1", ") : 2", 200),
        chained("1", " + 1", 200),
        chained("1", " + 1", 20_000),
        chained("true", " && true", 5_000),
        chained("true", " || false", 5_000),
        chained("dyn({})", ".a", 240),
        chained("dyn({})", ".a", 2_000),
        chained("dyn([])", "[0]", 240),
        chained("'a'", ".lowerAscii()", 240),
        chained("true ? 1 : ", "true ? 1 : ", 200) + "1",
        chained("optional.of(1)", ".optMap(x, x + 1)", 60),
        chained("optional.of([1])", ".optFlatMap(x, optional.of(x + x))", 30),
        chained("[1]", ".map(x, [x, x])", 60),
        "'a'.matches('((a{100}){100}){100}')".to_owned(),
        "'a'.matches('(((((((((((a*)*)*)*)*)*)*)*)*)*)*')".to_owned(),
        "a".repeat(100_000),
        "a".repeat(100_001),
        "'\\u".to_owned(),
        "\"\u{1f600}".to_owned(),
        "b'\\xff' + b'\u{e9}'".to_owned(),
        "9223372036854775807 + 1".to_owned(),
        "-9223372036854775808 / -1".to_owned(),
        "duration('9223372036s') + duration('9223372036s')".to_owned(),
        "timestamp('9999-12-31T23:59:59Z') + duration('24h')".to_owned(),
        "'%.999999999f'.format([1.0])".to_owned(),
        "'abc'.substring(1, 9223372036854775807)".to_owned(),
        "'abc'.indexOf('b', -9223372036854775808)".to_owned(),
        "'abc'.split('', 9223372036854775807)".to_owned(),
        "[1].slice(-9223372036854775808, 9223372036854775807)".to_owned(),
        "[[1]].flatten(9223372036854775807)".to_owned(),
        "timestamp(0).getHours('99999999999:00') == 1".to_owned(),
        "timestamp(0).getHours('-9223372036854775808:00') == 1".to_owned(),
    ] {
        let _ = evaluate(&source, 1_000_000);
    }
}

#[test]
fn zones_hold_on_the_last_day() {
    for (part, expect) in [("getHours('America/New_York')", "18"), ("getDayOfYear('Asia/Tokyo')", "0")] {
        let source = format!("timestamp('9999-12-31T23:59:59Z').{part}");
        assert_eq!(evaluate(&source, 1_000_000), Ok(expect.to_owned()), "{source}");
    }
}

/// A fake authorizer that returns preset decisions, and records its checks.
#[derive(Default)]
struct FakeAuthorizer {
    decisions: Vec<(Check, Decision)>,
    requests: Mutex<Vec<Check>>,
}

impl Authorizer for FakeAuthorizer {
    fn decide(&self, check: &Check) -> Option<Decision> {
        self.requests.lock().unwrap().push(check.clone());
        self.decisions.iter().find(|(it, _)| it == check).map(|(_, decision)| decision.clone())
    }
}

#[test]
fn decisions_are_waited_for() {
    let environment =
        Environment::new().with("authorizer", Type::structure("kubernetes.authorization.Authorizer"));
    let source = "authorizer.serviceAccount('ns', 'sa').group('apps').resource('deployments').subresource('scale')\
                  .namespace('ns').name('web').check('update').allowed() && authorizer.path('/healthz').check('get').reason() == 'ok'";
    let compiled = cel::compile(source, &environment).unwrap();
    assert_eq!(compiled.estimate(&environment).max, 700_012);
    let program = compiled.program(&environment).unwrap();
    let mut authorizer = FakeAuthorizer::default();
    loop {
        let result = {
            let variables = [Some(authz::authorizer(&authorizer))];
            program.evaluate(&variables, 1_000_000).value.map(|it| it.as_bool())
        };
        match result {
            Ok(value) => {
                assert_eq!(value, Some(true));
                break;
            }
            Err(Error::Undecided(check)) => {
                let decision = Decision { allowed: true, reason: "ok".to_owned(), error: None };
                authorizer.decisions.push((check.as_ref().clone(), decision));
            }
            Err(other) => panic!("{other}"),
        }
    }
    let scale = Resource {
        group: "apps".to_owned(),
        resource: "deployments".to_owned(),
        subresource: "scale".to_owned(),
        namespace: "ns".to_owned(),
        name: "web".to_owned(),
        ..Resource::default()
    };
    let asker = CheckPrincipal::ServiceAccount { namespace: "ns".to_owned(), name: "sa".to_owned() };
    let first = Check { asker, verb: "update".to_owned(), attributes: Attributes::Resource(scale) };
    assert_eq!(authorizer.decisions[0].0, first);
    let second = &authorizer.decisions[1].0;
    assert_eq!(
        (&second.asker, &second.attributes),
        (&CheckPrincipal::Requester, &Attributes::Path("/healthz".to_owned()))
    );
}

/// Every function of the library, with the costs of upstream's `TestAuthzLibrary`. Expression, decision, estimate and cost,
/// result.
#[test]
fn the_authorizer_library() {
    struct FixedAuthorizer(Decision);
    impl Authorizer for FixedAuthorizer {
        fn decide(&self, _: &Check) -> Option<Decision> {
            Some(self.0.clone())
        }
    }
    let environment =
        Environment::new().with("authorizer", Type::structure("kubernetes.authorization.Authorizer"));
    let backend = "authorizer.group('apps').resource('deployments').subresource('status').namespace('test').name('backend')";
    let selector = "spec.nodeName=example-node-name.fully.qualified.domain.name.example.com";
    let yes = Decision { allowed: true, reason: "so it is".to_owned(), error: None };
    let broken = Decision { allowed: false, reason: String::new(), error: Some("out of order".to_owned()) };
    let table = [
        ("authorizer.path('/healthz')".to_owned(), &yes, 2, None),
        (backend.to_owned(), &yes, 6, None),
        (format!("authorizer.group('').resource('pods').fieldSelector('{selector}')"), &yes, 1821, None),
        (format!("authorizer.group('').resource('pods').labelSelector('{selector}')"), &yes, 1821, None),
        ("authorizer.path('/healthz').check('get').allowed()".to_owned(), &yes, 350_003, Some("true")),
        (format!("{backend}.check('create').allowed()"), &broken, 350_007, Some("false")),
        (format!("{backend}.check('create').reason()"), &yes, 350_007, Some("so it is")),
        (format!("{backend}.check('create').errored()"), &yes, 350_007, Some("false")),
        (format!("{backend}.check('create').errored()"), &broken, 350_007, Some("true")),
        (format!("{backend}.check('create').error()"), &broken, 350_007, Some("out of order")),
    ];
    for (source, decision, cost, expect) in table {
        let compiled = cel::compile(&source, &environment).unwrap();
        let estimate = compiled.estimate(&environment);
        assert_eq!((estimate.min, estimate.max), (cost, cost), "{source}");
        let program = compiled.program(&environment).unwrap();
        let authorizer = FixedAuthorizer(decision.clone());
        let variables = [Some(authz::authorizer(&authorizer))];
        let outcome = program.evaluate(&variables, 1_000_000);
        assert_eq!(outcome.cost, cost, "{source}");
        if let Some(expect) = expect {
            assert_eq!(outcome.value.unwrap().show(), expect, "{source}");
        }
    }
}

#[test]
fn mutations_are_constructed() {
    let environment = Environment::new().with("object", Type::Dyn).with_mutation();
    let check = |source: &str, expect: tree::Value| {
        let program = cel::compile(source, &environment).unwrap().program(&environment).unwrap();
        let object = json!({"metadata": {"name": "web"}, "spec": {"replicas": 1}});
        let variables = [Some(Value::json(&object))];
        assert_eq!(
            program.evaluate(&variables, 1_000_000).value.unwrap().to_json().unwrap(),
            expect,
            "{source}"
        );
    };
    check(
        "Object{metadata: Object.metadata{labels: {'a': object.metadata.name}}, spec: Object.spec{replicas: object.spec.replicas + 1}}",
        json!({"metadata": {"labels": {"a": "web"}}, "spec": {"replicas": 2}}),
    );
    check(
        "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('a/b~c'), value: [1, 2]}]",
        json!([{"op": "add", "path": "/metadata/labels/a~1b~0c", "value": [1, 2]}]),
    );
    check(
        "Object{?spec: object.?absent, ?metadata: optional.of(Object.metadata{})}",
        json!({"metadata": {}}),
    );
}

struct Variables(Mutex<Vec<String>>);

impl Lookup for Variables {
    fn get(&self, name: &str) -> Option<Result<Value<'_>>> {
        self.0.lock().unwrap().push(name.to_owned());
        match name {
            "replicas" => Some(Ok(Value::Int(3))),
            "bad" => Some(Err(Error::new("composited variable \"bad\" fails to compile"))),
            _ => None,
        }
    }

    fn names(&self) -> Vec<&str> {
        vec!["bad", "replicas"]
    }
}

#[test]
fn variables_are_worked_out_when_asked_for() {
    let fields = [("replicas", Type::Int), ("bad", Type::Bool)];
    let fields = fields.map(|(name, kind)| (name.to_owned(), DeclType::plain(kind)));
    let declared = Arc::new(DeclType::object("kubernetes.variables", fields));
    let environment = Environment::new().with_variable("variables", declared);
    let check = |source: &str, expect: &str, names: &[&str]| {
        let program = cel::compile(source, &environment).unwrap().program(&environment).unwrap();
        let lookup = Variables(Mutex::default());
        let variables = [Some(Value::Map(cel::Map::Lazy(&lookup)))];
        let result =
            program.evaluate(&variables, 1_000_000).value.map_or_else(|it| it.to_string(), |it| it.show());
        assert_eq!(result, expect, "{source}");
        assert_eq!(*lookup.0.lock().unwrap(), names, "{source}");
    };
    check("variables.replicas > 2 || variables.bad", "true", &["replicas"]);
    check("variables.bad", "composited variable \"bad\" fails to compile", &["bad"]);
    check("true || variables.bad", "true", &[]);
}
