//! `corten etcdutl`: upstream's offline tool for etcd's files.

use std::process::ExitCode;

pub use etcd_cli::utl::Flags;

pub fn run(flags: Flags) -> anyhow::Result<ExitCode> {
    Ok(etcd_cli::utl::run(flags))
}
