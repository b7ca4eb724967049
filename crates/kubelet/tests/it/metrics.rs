//! The kubelet's metrics.
