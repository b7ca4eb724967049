//! `testkit binding`: measures how many pods per second the scheduler binds durably, through an API server in the
//! same process.

use anyhow::{Context, Result};
use clap::Args;
use testkit::binding::{self, Plan};

#[derive(Args)]
pub struct Options {
    /// An empty directory for the store
    directory: std::path::PathBuf,
    #[command(flatten)]
    plan: Plan,
}

#[tokio::main]
pub async fn run(options: Options) -> Result<()> {
    let Options { directory, plan } = options;
    std::fs::create_dir_all(&directory).with_context(|| format!("making {}", directory.display()))?;
    println!("{}", binding::run(&directory, plan).await?);
    Ok(())
}
