//! Compiles the `.proto` files without protoc, into messages, gRPC stubs, and message tables for the JSON
//! gateway.

use std::fmt::Write as _;

use protox::prost_reflect::{Cardinality, DescriptorPool, Kind, MessageDescriptor};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = protox::compile(
        ["proto/rpc.proto", "proto/health.proto", "proto/lock.proto", "proto/election.proto"],
        ["proto"],
    )?;
    let pool = DescriptorPool::from_file_descriptor_set(files.clone())?;
    let schema = std::path::Path::new(&std::env::var("OUT_DIR")?).join("schema.rs");
    std::fs::write(schema, tables(&pool)?)?;
    tonic_prost_build::configure()
        // Keys and values are shared, not copied.
        .bytes(".")
        .build_transport(false)
        .compile_fds(files)?;
    Ok(())
}

/// Generates `MESSAGES` and `METHODS`, whose types are in `src/server/gateway/json.rs`.
fn tables(pool: &DescriptorPool) -> Result<String, Box<dyn std::error::Error>> {
    let all: Vec<MessageDescriptor> = pool.all_messages().collect();
    let place = |message: &MessageDescriptor| all.iter().position(|other| other == message).unwrap_or(0);
    let mut out = String::from("pub static MESSAGES: &[Message] = &[\n");
    for message in &all {
        writeln!(out, "    Message(&[")?;
        for field in message.fields() {
            let kind = match field.kind() {
                Kind::Bool => "Kind::Bool".to_owned(),
                Kind::Int64 => "Kind::Int64".to_owned(),
                Kind::Uint64 => "Kind::Uint64".to_owned(),
                Kind::Uint32 => "Kind::Uint32".to_owned(),
                Kind::String => "Kind::String".to_owned(),
                Kind::Bytes => "Kind::Bytes".to_owned(),
                Kind::Message(message) => format!("Kind::Message({})", place(&message)),
                Kind::Enum(values) => {
                    let names: Vec<_> = values.values().map(|value| value.name().to_owned()).collect();
                    let in_order = values.values().enumerate().all(|(at, value)| at as i32 == value.number());
                    assert!(in_order, "the values of {} do not count up from 0", values.name());
                    format!("Kind::Enum(&{names:?})")
                }
                other => {
                    return Err(format!("{} has an unsupported type: {other:?}", field.name()).into());
                }
            };
            writeln!(
                out,
                "        Field {{ name: {:?}, json: {:?}, tag: {}, kind: {kind}, repeated: {}, one_of: {} }},",
                field.name(),
                field.json_name(),
                field.number(),
                field.cardinality() == Cardinality::Repeated,
                field.containing_oneof().is_some(),
            )?;
        }
        writeln!(out, "    ]),")?;
    }
    out.push_str("];\n\n/// Each method's path, and its request and response messages.\n");
    out.push_str("pub static METHODS: &[(&str, usize, usize)] = &[\n");
    for service in pool.services() {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            writeln!(out, "    ({path:?}, {}, {}),", place(&method.input()), place(&method.output()))?;
        }
    }
    out.push_str("];\n");
    Ok(out)
}
