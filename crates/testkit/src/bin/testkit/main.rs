//! The test kit's program. `cargo xtask bench`, `simulate` and `swap` run its subcommands.

mod bare;
mod binding;
mod fleet;
mod hollow;
mod keys;
mod load;
mod simulate;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

/// The same allocator as in `corten`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[derive(Parser)]
enum Command {
    /// Serve fixed responses, as a baseline for the API server
    Bare(bare::Options),
    /// Measure how many pods per second the scheduler binds
    Binding(binding::Options),
    /// Generate the load of a large cluster
    #[command(subcommand)]
    Fleet(fleet::Command),
    /// Run hollow nodes, or a proxy that cuts connections
    Hollow(hollow::Options),
    /// Generate load on an etcd
    Keys(keys::Options),
    /// Generate load on an API server
    Load(load::Options),
    /// Run seeds of the simulated control plane
    Simulate(simulate::Options),
}

/// Each subcommand starts the runtime that suits its measurement.
fn main() -> Result<ExitCode> {
    match Command::parse() {
        Command::Bare(options) => bare::run(options)?,
        Command::Binding(options) => binding::run(options)?,
        Command::Fleet(command) => fleet::run(command)?,
        Command::Hollow(options) => hollow::run(options)?,
        Command::Keys(options) => keys::run(options)?,
        Command::Load(options) => load::run(options)?,
        Command::Simulate(options) => return simulate::run(options),
    }
    Ok(ExitCode::SUCCESS)
}
