//! The gRPC APIs between the kubelet and its plugins, generated from the files in `proto/`.
//!
//! Each has a client and a server. The kubelet uses one side, and the tests' drivers the other.

#![allow(clippy::all, reason = "generated code")]

pub mod csi;
pub mod devices;

pub mod registration {
    tonic::include_proto!("pluginregistration");
}
