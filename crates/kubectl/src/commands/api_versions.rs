//! `kubectl api-versions`: the group versions that the server has.

use crate::cli::{Args, Command};
use crate::{Context, Result, error, outln};

pub static COMMAND: Command = Command {
    description: "Prints each API version that the server has, as GROUP/VERSION, or as v1 for the core group.",
    examples: &[
        ("List all API versions", "kubectl api-versions"),
        ("Check for one", "kubectl api-versions | grep -x autoscaling/v2"),
    ],
    run: Some(run),
    ..Command::new("api-versions", "List the server's API versions")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    if !args.positional.is_empty() {
        return Err(args.usage_error(format!("unexpected arguments: [{}]", args.positional.join(" "))));
    }
    let discovery = context
        .fresh_discovery()
        .map_err(|cause| error!("couldn't get available api versions from server: {cause}"))?;
    let mut versions = discovery.group_versions.clone();
    versions.sort();
    versions.iter().for_each(|version| outln!("{version}"));
    Ok(())
}
