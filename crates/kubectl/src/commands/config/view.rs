//! `kubectl config view`.

use crate::cli::{Args, Command, Flag};
use crate::error::path_error;
use crate::flags::{self, DryRun};
use crate::kubeconfig::{self, CONFIG, Entry, Kubeconfig, Section};
use crate::printer::Printer;
use crate::settings::schema::{UnknownFields, encode_base64};
use crate::settings::{self, text};
use crate::{Context, Result, fail};

pub static COMMAND: Command = Command {
    description: "Keys, tokens and passwords are hidden unless --raw or --flatten is given.",
    examples: &[
        ("Show the merged kubeconfig", "kubectl config view"),
        ("Export the current context as one file", "kubectl config view --minify --flatten > ci.kubeconfig"),
        ("Print the current namespace", "kubectl config view --minify -o jsonpath='{..namespace}'"),
    ],
    flags: &[
        &[
            Flag::bool("flatten", "Replace the paths of certificates and keys with their contents"),
            Flag::bool("merge", "Merge the files of $KUBECONFIG; false needs --kubeconfig").default("true"),
            Flag::bool("minify", "Show only the current context, its cluster and its user"),
            Flag::bool("raw", "Show certificates, keys, tokens and passwords"),
        ],
        flags::OUTPUT,
    ],
    run: Some(run),
    ..Command::new("view", "Show the kubeconfig")
};

const FILE_FIELDS: [&str; 3] = ["certificate-authority", "client-certificate", "client-key"];

fn run(context: &Context, args: &Args) -> Result<()> {
    if !args.positional.is_empty() {
        return Err(args.usage_error(format!("unexpected arguments: [{}]", args.positional.join(" "))));
    }
    let printer = Printer::with_default(args, DryRun::None, "yaml")?;
    let files = kubeconfig::files(context);
    if !args.bool("merge") && !files.is_explicit() {
        fail!("if merge==false a precise file must be specified");
    }
    let mut config = if args.bool("merge") { files.load_existing()? } else { files.load_unmerged()? };
    if args.bool("minify") {
        minify(&mut config, context.globals.string("context"))?;
    }
    for section in [Section::Users, Section::Clusters] {
        for entry in config[section].values_mut() {
            if args.bool("flatten") {
                flatten(entry)?;
            } else if !args.bool("raw") {
                redact(entry);
            }
        }
    }
    settings::print(&printer, &CONFIG, &config.to_value(UnknownFields::Drop)?)
}

fn minify(config: &mut Kubeconfig, context: &str) -> Result<()> {
    if !context.is_empty() {
        config.set_current_context(context);
    }
    let name = config.current_context().to_owned();
    if name.is_empty() {
        fail!("current-context must exist in order to minify");
    }
    let context = config[Section::Contexts].get(&name).map(|entry| entry.body.clone()).unwrap_or_default();
    for (section, name) in [
        (Section::Contexts, name.as_str()),
        (Section::Clusters, text(&context, "cluster")),
        (Section::Users, text(&context, "user")),
    ] {
        config[section].retain(|other, _| other == name && !name.is_empty());
        if !name.is_empty() && config[section].is_empty() {
            fail!("cannot locate {} {name}", section.singular());
        }
    }
    Ok(())
}

fn flatten(entry: &mut Entry) -> Result<()> {
    let resolved = entry.with_absolute_paths();
    for field in FILE_FIELDS.into_iter().filter(|field| !text(&resolved, field).is_empty()) {
        let (path, data) = (text(&resolved, field), format!("{field}-data"));
        if !text(&resolved, &data).is_empty() {
            fail!("cannot have values for both path and contents");
        }
        let contents = std::fs::read(path).map_err(|why| path_error("open", path, &why))?;
        entry.body[data.as_str()] = encode_base64(&contents).into();
        settings::remove(&mut entry.body, &[field]);
    }
    Ok(())
}

fn redact(entry: &mut Entry) {
    let data = FILE_FIELDS.map(|field| (format!("{field}-data"), "DATA+OMITTED"));
    for (field, mask) in data.into_iter().chain(["token", "password"].map(|field| (field.into(), "REDACTED")))
    {
        if let Some(value) = entry.body.get_mut(field.as_str()) {
            *value = mask.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minifying_keeps_what_the_context_names() {
        let text = b"{contexts: [{name: a, context: {cluster: c}}, {name: b, context: {user: none}}],
            clusters: [{name: c}, {name: d}], users: [{name: u}]}";
        for (context, expect) in [
            ("a", Ok([1, 0, 1])),
            ("b", Err("cannot locate user none")),
            ("c", Err("cannot locate context c")),
            ("", Err("current-context must exist in order to minify")),
        ] {
            let mut config = Kubeconfig::parse(text, "config".as_ref()).unwrap();
            let outcome =
                minify(&mut config, context).map(|()| Section::ALL.map(|section| config[section].len()));
            assert_eq!(outcome.map_err(|error| error.to_string()), expect.map_err(String::from));
        }
    }
}
