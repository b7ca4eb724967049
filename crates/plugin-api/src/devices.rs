//! The APIs for devices: device plugins, DRA drivers and pod resources.

pub mod device_plugin {
    tonic::include_proto!("v1beta1");
}

pub mod dra {
    pub mod v1 {
        tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
    }

    pub mod v1beta1 {
        tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1beta1");
    }

    pub mod health {
        pub use crate::packages::v1::{
            dra_resource_health_client as v1_client, dra_resource_health_server as v1_server,
        };
        pub use crate::packages::v1alpha1::*;
    }
}

pub mod pod_resources {
    pub use crate::packages::v1::*;
}
