//! `kubectl describe`.
//!
//! This file selects the objects, and `kinds` fetches what else each kind shows. The other files are pure: they
//! write to a [`description::Description`].

mod allocation;
mod autoscaling;
mod certificates;
mod claim_users;
mod configuration;
mod containers;
mod description;
mod events;
mod generic;
mod ingress;
mod kinds;
mod network_policy;
mod node;
mod pod;
mod policy;
mod rbac;
mod services;
mod storage;
mod values;
mod volumes;
mod workloads;

use std::collections::HashSet;

use self::kinds::Describer;
use crate::cli::{Args, Command, Flag};
use crate::query::{Item, Query};
use crate::{Context, Error, Result, errln, fail, flags, out, outln};

pub static COMMAND: Command = Command {
    usage: "(-f FILENAME | TYPE [NAME_PREFIX | -l SELECTOR] | TYPE/NAME)",
    description: "Shows objects for reading, with related ones such as their events, pods or endpoints. If no \
                  object has the given name, it shows all whose names start with it.",
    examples: &[
        ("Show a node and what its pods request", "kubectl describe node worker-1"),
        ("Show the pods of the Deployment web, by the start of their names", "kubectl describe pods web-"),
        ("Show Services by label, with their events", "kubectl describe services -l app=web --show-events"),
        ("Show the live state of the objects in a file", "kubectl describe -f app.yaml"),
    ],
    flags: &[
        flags::FILES,
        &[
            flags::SELECTOR,
            flags::ALL_NAMESPACES,
            flags::CHUNK_SIZE,
            Flag::bool("show-events", "Show events; unless this is given, only for a single object")
                .default("true"),
        ],
    ],
    run: Some(run),
    ..Command::new("describe", "Show objects in detail")
};

/// A pod template as `rollout` shows it: the cells are not aligned. The caller escapes it.
pub(super) fn pod_template_text(template: &tree::Value) -> String {
    let mut out = description::Description::new(jiff::Timestamp::now(), jiff::tz::TimeZone::system());
    pod::template(&mut out, template);
    out.into_raw()
}

fn run(context: &Context, args: &Args) -> Result<()> {
    let query = Query { type_selects_all: true, ..Query::from_flags(context, args, &args.positional)? };
    if args.positional.is_empty() && !query.has_files() {
        fail!(
            "You must specify the type of resource to describe. \
             Use \"kubectl api-resources\" for a complete list of supported resources."
        );
    }
    let (items, selected) = query.collect();
    let is_single = items.len() == 1 && selected.is_ok();
    let describer = Describer {
        query: &query,
        show_events: if args.is_set("show-events") { args.bool("show-events") } else { is_single },
        claim_users: Default::default(),
    };
    match (&selected, args.positional.as_slice()) {
        (Err(error), [name_of_type, prefix]) if error.is_not_found() => {
            let found = describe_by_prefix(&describer, name_of_type, prefix)?;
            if found { Ok(()) } else { selected }
        }
        (Ok(()), _) if items.is_empty() => {
            match query.all_namespaces {
                true => errln!("No resources found"),
                false => errln!("No resources found in {} namespace.", query.namespace),
            }
            Ok(())
        }
        _ => Error::aggregate(selected.err().into_iter().chain(describe_all(&describer, &items))),
    }
}

/// Returns the distinct errors.
fn describe_all(describer: &Describer, items: &[Item]) -> Vec<Error> {
    let (mut errors, mut messages) = (Vec::new(), HashSet::new());
    let mut separator = "";
    for item in items {
        match describer.describe(item) {
            Ok(text) => out!("{}{text}", std::mem::replace(&mut separator, "\n\n")),
            Err(error) if messages.insert(error.to_string()) => errors.push(error),
            Err(_) => {}
        }
    }
    errors
}

/// Returns whether any name has the prefix.
fn describe_by_prefix(describer: &Describer, name_of_type: &str, prefix: &str) -> Result<bool> {
    let mut found = false;
    Query { arguments: vec![name_of_type.to_owned()], continue_on_error: false, ..describer.query.clone() }
        .visit(|item| {
        if item.name.starts_with(prefix) {
            found = true;
            outln!("{}", describer.describe(&item)?);
        }
        Ok(())
    })?;
    Ok(found)
}
