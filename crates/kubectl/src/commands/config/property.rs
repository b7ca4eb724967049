//! `config set` and `config unset`: one value, named by a path such as `clusters.NAME.server`.

use go_compat::{parse_bool, quote};
use tree::Value;

use super::{unexpected_arguments, writable_files};
use crate::cli::{Args, Command, Flag};
use crate::kubeconfig::{Kubeconfig, Paths, Section};
use crate::settings::schema::{Field, Type, decode_base64, encode_base64};
use crate::{Context, Result, error, fail, outln, settings};

pub static SET: Command = Command {
    usage: "PATH VALUE",
    description: "The path has dots between its steps. The value of a field that ends in -data is in base64.",
    examples: &[
        ("Change a cluster's URL", "kubectl config set clusters.staging.server https://10.0.0.2:6443"),
        ("Store a key", "kubectl config set users.ana.client-key-data \"$(cat ana.key)\" --set-raw-bytes"),
    ],
    flags: &[&[Flag::bool("set-raw-bytes", "The value of a -data field is not in base64")]],
    run: Some(run_set),
    ..Command::new("set", "Set one value in the kubeconfig")
};

pub static UNSET: Command = Command {
    usage: "PATH",
    examples: &[
        ("Have no current context", "kubectl config unset current-context"),
        ("Remove a context's namespace", "kubectl config unset contexts.staging.namespace"),
    ],
    run: Some(run_unset),
    ..Command::new("unset", "Remove one value from the kubeconfig")
};

fn run_set(context: &Context, args: &Args) -> Result<()> {
    let [path, value] = args.positional.as_slice() else { return Err(unexpected_arguments(args)) };
    writable_files(context)
        .modify(Paths::Keep, |config| set(config, path, value, args.bool("set-raw-bytes")))?;
    outln!("Property {} set.", quote(path));
    Ok(())
}

fn run_unset(context: &Context, args: &Args) -> Result<()> {
    let [path] = args.positional.as_slice() else { return Err(unexpected_arguments(args)) };
    writable_files(context).modify(Paths::Keep, |config| unset(config, path))?;
    outln!("Property {} unset.", quote(path));
    Ok(())
}

/// What a path names.
#[derive(Debug, PartialEq)]
enum Property<'a> {
    TopLevel(&'a str),
    Preference(&'a str),
    Section(Section),
    Entry(Section, &'a str),
    Field(Section, &'a str, &'static str),
}

/// In a path, the impersonation fields have the prefix `act-`.
fn entry_field(section: Section, step: &str) -> Option<&'static Field> {
    let is_impersonation = |name: &str| name == "as" || name.starts_with("as-");
    match step.strip_prefix("act-") {
        Some(name) if is_impersonation(name) => section.schema().field(name),
        _ if is_impersonation(step) => None,
        _ => section.schema().field(step),
    }
}

fn parse(path: &str) -> Result<Property<'_>> {
    if path.is_empty() {
        fail!("you must specify a property");
    }
    let too_deep = || error!("unable to parse one or more field values of {path}");
    let (first, rest) = path.split_once('.').map_or((path, None), |(first, rest)| (first, Some(rest)));
    let Some(section) = Section::ALL.into_iter().find(|section| section.plural() == first) else {
        return match (first, rest) {
            ("preferences", Some(field @ ("colors" | "extensions"))) => Ok(Property::Preference(field)),
            ("current-context" | "preferences" | "extensions" | "kind" | "apiVersion", _) => {
                rest.map_or(Ok(Property::TopLevel(first)), |_| Err(too_deep()))
            }
            _ => fail!("unable to parse {path} after [] at api.Config"),
        };
    };
    let Some(rest) = rest else { return Ok(Property::Section(section)) };
    // A name may contain dots: it ends before the first step that is a field.
    for (dot, _) in rest.match_indices('.') {
        let (name, steps) = (&rest[..dot], &rest[dot + 1..]);
        if let Some(field) = entry_field(section, steps.split('.').next().unwrap_or_default()) {
            return if steps.contains('.') {
                Err(too_deep())
            } else {
                Ok(Property::Field(section, name, field.name))
            };
        }
    }
    Ok(Property::Entry(section, rest))
}

fn parse_value(ty: Type, text: &str, is_raw: bool) -> Result<Value> {
    Ok(match ty {
        Type::Text => text.into(),
        Type::Bool => parse_bool(text)
            .ok_or_else(|| error!("strconv.ParseBool: parsing {}: invalid syntax", quote(text)))?
            .into(),
        Type::Bytes if is_raw => encode_base64(text.as_bytes()).into(),
        Type::Bytes => {
            encode_base64(&decode_base64(text).map_err(|why| error!("error decoding input value: {why}"))?)
                .into()
        }
        Type::List(Type::Text) => fail!("unrecognized slice type. string"),
        _ => fail!("can't set a map to a value: map[]"),
    })
}

fn set(config: &mut Kubeconfig, path: &str, text: &str, is_raw: bool) -> Result<()> {
    if text.is_empty() {
        fail!("you cannot use set to unset a property");
    }
    match parse(path)? {
        Property::TopLevel(field @ ("current-context" | "kind" | "apiVersion")) => {
            config.top_level[field] = text.into();
        }
        Property::Preference("colors") => {
            config.top_level["preferences"]["colors"] = parse_value(Type::Bool, text, is_raw)?;
        }
        Property::Field(section, name, field) => {
            let ty = section.schema().field(field).map_or(Type::Any, |field| field.ty);
            config[section].entry(name.into()).or_default().body[field] = parse_value(ty, text, is_raw)?;
        }
        _ => fail!("can't set a map to a value: map[]"),
    }
    Ok(())
}

fn unset(config: &mut Kubeconfig, path: &str) -> Result<()> {
    match parse(path)? {
        Property::TopLevel(field) => settings::remove(&mut config.top_level, &[field]),
        Property::Preference(field) => settings::remove(&mut config.top_level["preferences"], &[field]),
        Property::Section(section) => config[section].clear(),
        Property::Entry(section, name) => drop(config[section].remove(name)),
        Property::Field(section, name, field) => match config[section].get_mut(name) {
            Some(entry) => settings::remove(&mut entry.body, &[field]),
            None => fail!("current map key `{name}` is invalid"),
        },
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths() {
        for (path, expect) in [
            ("current-context", Some(Property::TopLevel("current-context"))),
            ("users", Some(Property::Section(Section::Users))),
            ("clusters.a.example.com", Some(Property::Entry(Section::Clusters, "a.example.com"))),
            ("clusters.10.0.0.1.server", Some(Property::Field(Section::Clusters, "10.0.0.1", "server"))),
            ("contexts.user.user", Some(Property::Field(Section::Contexts, "user", "user"))),
            ("users.a.act-as", Some(Property::Field(Section::Users, "a", "as"))),
            ("users.a.exec.command", None),
            ("current-context.a", None),
            ("other", None),
        ] {
            assert_eq!(parse(path).ok(), expect, "{path}");
        }
    }

    #[test]
    fn a_value_has_the_type_of_its_field() {
        for (field, text, is_raw, expect) in [
            ("server", "true", false, Some(Value::from("true"))),
            ("insecure-skip-tls-verify", "1", false, Some(true.into())),
            ("insecure-skip-tls-verify", "yes", false, None),
            ("certificate-authority-data", "a", true, Some("YQ==".into())),
            ("certificate-authority-data", "a", false, None),
        ] {
            let mut config = Kubeconfig::default();
            let outcome = set(&mut config, &format!("clusters.a.{field}"), text, is_raw);
            assert_eq!(outcome.ok().map(|()| config[Section::Clusters]["a"].body[field].clone()), expect);
        }
    }
}
