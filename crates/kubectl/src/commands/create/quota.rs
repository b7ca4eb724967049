//! `kubectl create quota`.

use apimachinery::quantity::Quantity;
use tree::{Map, Value, json};

use super::generator::{self, create, object};
use crate::cli::{Args, Command, Flag};
use crate::{Result, error, fail, flags};

pub static COMMAND: Command = Command {
    aliases: &["resourcequota"],
    usage: "NAME [--hard=RESOURCE=QUANTITY,…] [--scopes=SCOPE,…]",
    examples: &[
        ("Limit a namespace", "kubectl create quota team --hard=cpu=4,memory=8Gi,pods=20"),
        ("Limit the pods without requests", "kubectl create quota idle --hard=pods=5 --scopes=BestEffort"),
    ],
    flags: &[
        &[
            Flag::string("hard", "The limits, as RESOURCE=QUANTITY,…"),
            Flag::string("scopes", "Count only the objects that are in all of these scopes"),
        ],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(|context, args| create(context, args, "failed to create quota:", generate)),
    ..Command::new("quota", "Create a ResourceQuota")
};

fn generate(args: &Args, name: &str) -> Result<Value> {
    let hard = parse_resource_list(args.string("hard"))?;
    let scopes: Vec<&str> = match args.string("scopes") {
        "" => Vec::new(),
        given => given.split(',').collect(),
    };
    if scopes.contains(&"") {
        fail!("invalid resource quota scope \"\"");
    }
    Ok(object("v1", "ResourceQuota", name, json!({"spec": {"hard": hard, "scopes": scopes}})))
}

/// Parses `RESOURCE=QUANTITY,…`.
pub fn parse_resource_list(text: &str) -> Result<Map> {
    let parse = |pair: &str| {
        let Some((name, quantity)) = pair.split_once('=').filter(|(_, value)| !value.contains('=')) else {
            fail!("Invalid argument syntax {pair}, expected <resource>=<value>");
        };
        let quantity = Quantity::parse(quantity).map_err(|error| error!("{error}"))?;
        Ok((name.to_owned(), quantity.canonical().into()))
    };
    text.split(',').filter(|_| !text.is_empty()).map(parse).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn quantities_are_canonical() {
        super::generator::check_cases(
            "quota",
            super::generate,
            &[
                ("--hard=cpu=0.5,memory=1024Mi", "/spec", "{hard:{cpu:500m,memory:1Gi}}"),
                ("--hard=cpu", "", "Invalid argument syntax cpu, expected <resource>=<value>"),
                ("--scopes=BestEffort,", "", "invalid resource quota scope \"\""),
            ],
        );
    }
}
