//! `kubectl set resources`.

use super::containers::{self, CONTAINERS};
use super::{Unchanged, Updater, typed_items};
use crate::cli::{Args, Command, Flag};
use crate::commands::create::parse_resource_list;
use crate::object::ValueExt as _;
use crate::{Context, Error, Result, error, fail, flags};

pub static COMMAND: Command = Command {
    usage: "(-f FILENAME | TYPE NAME) [--requests=RESOURCE=QUANTITY,…] [--limits=RESOURCE=QUANTITY,…]",
    description: "Works for workloads with a pod template. Resources that you do not name keep their values.",
    examples: &[
        (
            "Set the requests of all containers",
            "kubectl set resources deployment web --requests=cpu=100m,memory=128Mi",
        ),
        ("Limit one container", "kubectl set resources deployment web -c nginx --limits=memory=512Mi"),
    ],
    flags: &[
        &[
            Flag::string("requests", "The requests, as RESOURCE=QUANTITY,…"),
            Flag::string("limits", "The limits, as RESOURCE=QUANTITY,…"),
            CONTAINERS,
            flags::SELECTOR,
            flags::RECORD,
        ],
        flags::FILES,
        super::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(run),
    ..Command::new("resources", "Change the requests and limits of containers")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let updater = Updater::new(context, args, "resource requirements updated")?;
    let items = typed_items(&updater.query(&args.positional)?)?;
    // Upstream spells this one error differently here and in `create quota`.
    let parse = |flag| {
        parse_resource_list(args.string(flag))
            .map_err(|why| error!("{}", why.to_string().replacen("Invalid", "invalid", 1)))
    };
    let (limits, requests) = (parse("limits")?, parse("requests")?);
    if limits.is_empty() && requests.is_empty() {
        fail!("you must specify an update to requests or limits (in the form of --requests/--limits)");
    }
    let pattern = args.string("containers");
    let mut missing = Vec::new();
    let failure = "failed to patch resources update to pod template";
    let result = updater.update_all(&items, failure, Unchanged::Skip, |object| {
        let selected = containers::select(object, |name| containers::matches(pattern, name))?;
        if selected.is_empty() {
            missing.push(error!("error: unable to find container named {pattern}"));
            return Ok(false);
        }
        for container in selected {
            for (section, quantities) in [("limits", &limits), ("requests", &requests)] {
                for (name, quantity) in quantities {
                    *container.at(&["resources", section, name]) = quantity.clone();
                }
            }
        }
        Ok(true)
    });
    Error::aggregate(missing.into_iter().chain(result.err()))
}
