//! The gRPC APIs between the kubelet and its plugins, generated from the files in `proto/`.
//!
//! Each has a client and a server. The kubelet uses one side, and the tests' drivers the other.

#![allow(clippy::all, reason = "generated code")]

pub mod csi;
pub mod devices;

/// Upstream's APIs share these package names. `devices` and `pods` export them under their own.
mod packages {
    pub mod v1 {
        tonic::include_proto!("v1");
    }

    pub mod v1alpha1 {
        tonic::include_proto!("v1alpha1");
    }
}

pub mod pods {
    pub use crate::packages::v1alpha1::*;
}

pub mod registration {
    tonic::include_proto!("pluginregistration");
}
