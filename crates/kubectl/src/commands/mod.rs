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
        &create::COMMAND,
        &expose::COMMAND,
        &run::COMMAND,
        // &set::COMMAND,
        &explain::COMMAND,
        &set::COMMAND,
        // &explain::COMMAND,
        // &get::COMMAND,
        &get::COMMAND,
        // &edit::COMMAND,
        // &delete::COMMAND,
        &rollout::COMMAND,
        &edit::COMMAND,
        &delete::COMMAND,
        // &rollout::COMMAND,
        // &scale::COMMAND,
        &scale::COMMAND,
        // &autoscale::COMMAND,
        &certificate::COMMAND,
        &cluster_info::COMMAND,
        &autoscale::COMMAND,
        // &certificate::COMMAND,
        // &cluster_info::COMMAND,
        // &top::COMMAND,
        &cordon::CORDON,
        &cordon::UNCORDON,
        &drain::COMMAND,
        &taint::COMMAND,
        &top::COMMAND,
        // &cordon::COMMAND,
        // &uncordon::COMMAND,
        // &drain::COMMAND,
        // &taint::COMMAND,
        &describe::COMMAND,
        &logs::COMMAND,
        &attach::COMMAND,
        &exec::COMMAND,
        &port_forward::COMMAND,
        &proxy::COMMAND,
        &cp::COMMAND,
        // &auth::COMMAND,
        &debug::COMMAND,
        // &attach::COMMAND,
        // &exec::COMMAND,
        // &port_forward::COMMAND,
        // &proxy::COMMAND,
        // &cp::COMMAND,
        &auth::COMMAND,
        // &debug::COMMAND,
        &events::COMMAND,
        // &diff::COMMAND,
        // &apply::COMMAND,
        &patch::COMMAND,
        // &replace::COMMAND,
        &wait::COMMAND,
        &kustomize::COMMAND,
        &label::COMMAND,
        &annotate::COMMAND,
        &diff::COMMAND,
        &apply::COMMAND,
        // &patch::COMMAND,
        &replace::COMMAND,
        // &wait::COMMAND,
        // &kustomize::COMMAND,
        // &label::COMMAND,
        // &annotate::COMMAND,
        // &completion::COMMAND,
        &api_resources::COMMAND,
        &api_versions::COMMAND,
        // &config::COMMAND,
        // &kuberc::COMMAND,
        // &plugin::COMMAND,
        &version::COMMAND,
        &completion::COMMAND,
        // &api_resources::COMMAND,
        // &api_versions::COMMAND,
        &config::COMMAND,
        &kuberc::COMMAND,
        &plugin::COMMAND,
        // &version::COMMAND,
        &help::OPTIONS,
        &help::COMMAND,
    ],
    ..Command::new("kubectl", "kubectl controls the Kubernetes cluster manager")
};
