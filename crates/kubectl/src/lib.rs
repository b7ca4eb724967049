//! `corten kubectl`: a drop-in for upstream's kubectl, with the same flags, output, messages and exit codes.
//!
//! Start at [`run`]. Each verb is a static `cli::Command` under `commands`. A verb turns its arguments into
//! objects with `query`, calls the server through `rest`, and prints with `printer`. Objects are untyped values,
//! and the code is synchronous except for streams.

mod age;
mod change_cause;
mod cli;
mod commands;
mod completion;
mod connection;
mod context;
mod deletion;
mod discovery;
mod error;
mod flags;
mod formats;
mod image;
mod kubeconfig;
mod kuberc;
mod last_applied;
mod log;
mod metadata_update;
mod object;
mod output;
mod overrides;
mod patch;
mod plugins;
mod pods;
mod policy_rules;
mod printer;
mod query;
mod raw;
mod rest;
mod run;
mod settings;
mod streams;
mod table_writer;
mod tabwriter;
mod typed;

pub use connection::Connection;
pub use run::run;

use context::Context;
use error::{Error, Result, error, fail};
use output::{errln, out, outln};
