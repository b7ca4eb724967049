//! The node service of the Container Storage Interface.

tonic::include_proto!("csi.v1");
