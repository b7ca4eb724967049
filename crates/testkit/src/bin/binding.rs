//! `binding`: measures how many pods per second the scheduler binds durably, through an API server in the
//! same process.

use anyhow::{Context, Result};
use clap::Parser;
use testkit::binding::{self, Plan};

/// The same allocator as in `corten`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[derive(Parser)]
struct Cli {
    /// An empty directory for the store
    directory: std::path::PathBuf,
    #[command(flatten)]
    plan: Plan,
}

#[tokio::main]
async fn main() -> Result<()> {
    let Cli { directory, plan } = Cli::parse();
    std::fs::create_dir_all(&directory).with_context(|| format!("making {}", directory.display()))?;
    println!("{}", binding::run(&directory, plan).await?);
    Ok(())
}
