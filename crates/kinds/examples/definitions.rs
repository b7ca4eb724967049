//! Validates published CRDs and measures their memory: `cargo run -p kinds --example definitions FILE.json…`,
//! with one CRD in JSON per file. Prints every error, and the size in bytes of the file, the compiled
//! schemas, and their fully compiled rules.

use apiextensions::expressions::Rules;
use apiextensions::structural;
use apimachinery::codec::normal_form;
use apimachinery::field::{ErrorList, Path};
use tree::{Map, Value};

#[global_allocator]
static MEMORY: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

fn main() {
    let strategy = kinds::strategy("apiextensions.k8s.io", "CustomResourceDefinition");
    let id = api::object_type("apiextensions.k8s.io", "v1", "CustomResourceDefinition").expect("a kind");
    println!("{:>9} {:>9} {:>9} name", "bytes", "schemas", "rules");
    for file in std::env::args().skip(1) {
        let text = std::fs::read(&file).expect("a file");
        let mut object: Value = serde_json::from_slice(&text).expect("JSON");
        normal_form::normalize(api::schema(), id, &mut object).expect("a definition");
        kinds::defaults::apply(id, &mut object);
        (strategy.prepare_for_create)(&mut object);
        let mut errors = ErrorList::new();
        (strategy.validate)(&object, &mut errors);
        let before = MEMORY.current_usage();
        let versions = object["spec"]["versions"].as_array().map(tree::List::as_slice).unwrap_or_default();
        let schemas: Vec<_> = versions
            .iter()
            .map(|version| {
                structural::compile(&version["schema"]["openAPIV3Schema"]).expect("a schema").as_root()
            })
            .collect();
        let of_schemas = MEMORY.current_usage() - before;
        let before = MEMORY.current_usage();
        let rules: Vec<Rules> = schemas.iter().map(Rules::compile).collect();
        for (rules, schema) in rules.iter().zip(&schemas) {
            let mut budget = Rules::BUDGET;
            rules.validate(schema, &sample(schema), None, &Path::NIL, &mut budget);
        }
        let of_rules = MEMORY.current_usage() - before;
        println!("{:>9} {of_schemas:>9} {of_rules:>9} {}", text.len(), object["metadata"]["name"]);
        for error in errors {
            println!("    {error}");
        }
    }
}

/// An object with a value for every node of a schema.
fn sample(schema: &structural::Structural) -> Value {
    use structural::Kind;
    match schema.kind {
        Some(Kind::Object) => {
            let properties = schema.properties.iter();
            let mut object: Map =
                properties.map(|(name, property)| (name.to_string(), sample(property))).collect();
            if let Some(schema) = schema.additional.schema() {
                object.insert("any".into(), sample(schema));
            }
            object.into()
        }
        Some(Kind::Array) => schema.items.iter().map(|items| sample(items)).collect(),
        Some(Kind::Boolean) => true.into(),
        Some(Kind::Integer | Kind::Number) => 1.into(),
        Some(Kind::String) => "a".into(),
        None => Value::from(1),
    }
}
