//! `corten version`.

use std::process::ExitCode;

use anyhow::Result;
use apimachinery::version::GIT_VERSION;
use clap::Args;

use super::Output;

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    output: Output,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let (version, architecture) = (env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    if flags.output.is_json() {
        let all =
            serde_json::json!({"corten": version, "kubernetes": GIT_VERSION, "architecture": architecture});
        println!("{all:#}");
    } else {
        println!("corten {version} ({architecture})\nKubernetes {GIT_VERSION}");
    }
    Ok(ExitCode::SUCCESS)
}
