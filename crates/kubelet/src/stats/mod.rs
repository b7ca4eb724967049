//! Resource usage statistics of the node, its pods and their containers, like upstream's `stats` package.
//!
//! [`usage`] and [`io`] read them from cgroups, and [`cadvisor`] renders them as cAdvisor's metrics. The kubelet's
//! server exposes both.

pub mod cadvisor;
pub mod contention;
mod io;
pub mod usage;
