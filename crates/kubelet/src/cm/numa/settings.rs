//! The topology manager's configuration.

use std::collections::BTreeMap;

const PREFER_CLOSEST: &str = "prefer-closest-numa-nodes";
const MAX_NODES: &str = "max-allowable-numa-nodes";
const DEFAULT_MAX_NODES: usize = 8;
/// Each admission goes through all subsets of the nodes.
pub const MOST_NODES: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    None,
    BestEffort,
    Restricted,
    SingleNumaNode,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopologySettings {
    pub policy: Policy,
    /// Whether all containers of a pod get the same nodes.
    pub is_pod_scope: bool,
    pub prefers_closest: bool,
    pub max_nodes: usize,
}

impl Default for TopologySettings {
    fn default() -> TopologySettings {
        TopologySettings {
            policy: Policy::None,
            is_pod_scope: false,
            prefers_closest: false,
            max_nodes: DEFAULT_MAX_NODES,
        }
    }
}

impl TopologySettings {
    pub fn set_policy(&mut self, name: &str) -> Result<(), String> {
        self.policy = match name {
            "" | "none" => Policy::None,
            "best-effort" => Policy::BestEffort,
            "restricted" => Policy::Restricted,
            "single-numa-node" => Policy::SingleNumaNode,
            _ => {
                return Err(format!(
                    "topologyManagerPolicy {name:?}: give none, best-effort, restricted or single-numa-node"
                ));
            }
        };
        Ok(())
    }

    pub fn set_scope(&mut self, name: &str) -> Result<(), String> {
        if !matches!(name, "" | "container" | "pod") {
            return Err(format!("topologyManagerScope {name:?}: give container or pod"));
        }
        self.is_pod_scope = name == "pod";
        Ok(())
    }

    /// Replaces all options.
    pub fn set_options(&mut self, options: &BTreeMap<String, String>) -> Result<(), String> {
        (self.prefers_closest, self.max_nodes) = (false, DEFAULT_MAX_NODES);
        for (name, value) in options {
            let invalid =
                |valid: &str| format!("topologyManagerPolicyOptions: {name} is {value:?}: give {valid}");
            match name.as_str() {
                PREFER_CLOSEST => {
                    self.prefers_closest =
                        go_compat::parse_bool(value).ok_or_else(|| invalid("true or false"))?
                }
                MAX_NODES => {
                    let count = value.parse().ok().filter(|it| (DEFAULT_MAX_NODES..=MOST_NODES).contains(it));
                    self.max_nodes =
                        count.ok_or_else(|| invalid(&format!("{DEFAULT_MAX_NODES} to {MOST_NODES}")))?;
                }
                _ => {
                    return Err(format!(
                        "topologyManagerPolicyOptions: {name} is unknown; there are {PREFER_CLOSEST} and {MAX_NODES}"
                    ));
                }
            }
        }
        Ok(())
    }
}
