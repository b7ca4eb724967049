//! `kubectl create priorityclass`.

use tree::{Value, json};

use super::generator::{self, create, object};
use crate::cli::{Args, Command, Flag};
use crate::{Result, flags};

pub static COMMAND: Command = Command {
    aliases: &["pc"],
    usage: "NAME --value=PRIORITY",
    examples: &[
        ("Create a class for urgent pods", "kubectl create priorityclass urgent --value=1000"),
        (
            "Create one whose pods evict no others",
            "kubectl create priorityclass patient --value=1000 --preemption-policy=Never",
        ),
    ],
    flags: &[
        &[
            Flag::int("value", "The priority; higher goes first"),
            Flag::bool("global-default", "Use the class for pods that name none"),
            Flag::string("description", "What the class is for"),
            Flag::string("preemption-policy", "PreemptLowerPriority or Never")
                .default("PreemptLowerPriority"),
        ],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| create(context, args, "failed to create priorityclass:", generate)),
    ..Command::new("priorityclass", "Create a PriorityClass")
};

fn generate(args: &Args, name: &str) -> Result<Value> {
    let fields = json!({
        "value": args.int("value"),
        "globalDefault": args.bool("global-default"),
        "description": args.string("description"),
        "preemptionPolicy": args.string("preemption-policy"),
    });
    Ok(object("scheduling.k8s.io/v1", "PriorityClass", name, fields))
}
