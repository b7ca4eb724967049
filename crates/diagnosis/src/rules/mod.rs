//! The rules, one file for each subject. A rule returns problems whose chain starts at its object, and the rule
//! that called it puts its own object in front.

mod admission;
mod backups;
mod budgets;
mod claims;
mod conditions;
mod configuration;
pub mod connection;
mod containers;
mod deletion;
mod forecasts;
mod helm_charts;
mod images;
mod ingress_errors;
mod ingresses;
mod mounts;
mod nodes;
pub mod overview;
mod owners;
mod pods;
mod policies;
mod registries;
pub mod scheduling;
mod services;
mod undo;
mod volumes;
mod workloads;

use tree::Value;

pub use self::claims::{MOVING_FROM_BACKUP, MOVING_TO};
use crate::fields::Fields;
use crate::report::Problem;
use crate::resource::group;
use crate::view::View;

/// The problems of an object of any kind.
pub fn examine(view: &View, object: &Value) -> Vec<Problem> {
    view.cover(object);
    match (group(object.text("apiVersion")), object.kind()) {
        ("", "Pod") => pods::examine(view, object),
        ("helm.cattle.io", "HelmChart") => helm_charts::examine(view, object),
        _ if object.is_deleted() => deletion::examine(view, object),
        ("apps", "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet") => {
            workloads::examine(view, object)
        }
        ("batch", "Job") => workloads::job(view, object),
        ("batch", "CronJob") => workloads::cron_job(view, object),
        ("", "Service") => services::examine(view, object),
        ("networking.k8s.io", "Ingress") => ingresses::examine(view, object),
        ("gateway.networking.k8s.io", kind) if kind.ends_with("Route") => ingresses::route(view, object),
        ("", "PersistentVolumeClaim") => claims::examine(view, object).into_iter().collect(),
        // An overview comes to a volume through its claim.
        ("", "PersistentVolume") if !view.is_overview => volumes::examine(view, object).into_iter().collect(),
        ("", "Node") => nodes::examine(view, object),
        ("policy", "PodDisruptionBudget") => budgets::examine(view, object),
        ("", "Namespace") if view.is_overview => undo::examine(view, object).into_iter().collect(),
        ("", "Namespace") => {
            undo::examine(view, object).into_iter().chain(overview::namespace(view, object.name())).collect()
        }
        _ => conditions::examine(view, object),
    }
}
