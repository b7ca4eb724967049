//! What a machine is in its cluster.

/// A machine gets its role at its first start or its join, and keeps it until its data is purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    /// Runs the store, the control plane and a node, alone or as one of several.
    Server,
    /// Runs a node, for a control plane on other machines.
    Worker,
    /// Stores the cluster's data and votes, but runs no API server and no pods.
    Witness,
}

impl Role {
    /// Whether the machine has a kubelet, a container runtime and a pod network.
    pub fn runs_pods(self) -> bool {
        self != Role::Witness
    }
}
