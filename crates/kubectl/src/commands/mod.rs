//! The commands, one file or folder per verb.

mod annotate;
mod api_resources;
mod api_versions;
mod apply;
mod attach;
mod auth;
mod autoscale;
mod certificate;
mod cluster_info;
mod completion;
mod config;
mod cordon;
mod cp;
mod create;
mod debug;
mod delete;
mod describe;
mod diff;
mod drain;
mod edit;
mod events;
mod exec;
mod explain;
mod expose;
mod get;
mod help;
mod kuberc;
mod kustomize;
mod label;
mod logs;
mod patch;
mod plugin;
mod port_forward;
mod proxy;
mod replace;
mod rollout;
mod run;
mod scale;
mod set;
mod taint;
mod top;
mod version;
mod wait;

use crate::cli::Command;

pub static ROOT: Command = Command {
    description: "This is Corten's kubectl, a drop-in for upstream's. It works with any cluster.",
    inherited_flags: crate::flags::GLOBAL,
    subcommands: &[
        &get::COMMAND,
        &describe::COMMAND,
        &explain::COMMAND,
        &events::COMMAND,
        &top::COMMAND,
        &logs::COMMAND,
        &apply::COMMAND,
        &create::COMMAND,
        &diff::COMMAND,
        &edit::COMMAND,
        &patch::COMMAND,
        &replace::COMMAND,
        &delete::COMMAND,
        &run::COMMAND,
        &expose::COMMAND,
        &set::COMMAND,
        &label::COMMAND,
        &annotate::COMMAND,
        &rollout::COMMAND,
        &scale::COMMAND,
        &autoscale::COMMAND,
        &wait::COMMAND,
        &exec::COMMAND,
        &attach::COMMAND,
        &cp::COMMAND,
        &port_forward::COMMAND,
        &proxy::COMMAND,
        &debug::COMMAND,
        &cordon::CORDON,
        &cordon::UNCORDON,
        &drain::COMMAND,
        &taint::COMMAND,
        &certificate::COMMAND,
        &auth::COMMAND,
        &cluster_info::COMMAND,
        &api_resources::COMMAND,
        &api_versions::COMMAND,
        &kustomize::COMMAND,
        &config::COMMAND,
        &kuberc::COMMAND,
        &plugin::COMMAND,
        &completion::COMMAND,
        &version::COMMAND,
        &help::OPTIONS,
        &help::COMMAND,
    ],
    ..Command::new("kubectl", "kubectl controls the Kubernetes cluster manager")
};
