//! Where each runtime has the settings and the log that Corten's messages refer to.

use cri::RuntimeKind;

pub fn log(runtime: RuntimeKind) -> &'static str {
    match runtime {
        RuntimeKind::Containerd => "the runtime's log (journalctl -u containerd)",
        RuntimeKind::CriO => "the runtime's log (journalctl -u crio)",
        RuntimeKind::Docker => "the runtime's log (journalctl -u cri-docker -u docker)",
        RuntimeKind::Corten | RuntimeKind::Other => "the runtime's log",
    }
}

pub fn pause_image_setting(runtime: RuntimeKind) -> &'static str {
    match runtime {
        RuntimeKind::Containerd => {
            "the runtime's configuration (sandbox_image in /etc/containerd/config.toml)"
        }
        RuntimeKind::CriO => "CRI-O's configuration (pause_image in /etc/crio/crio.conf.d)",
        RuntimeKind::Docker => "cri-dockerd's --pod-infra-container-image",
        RuntimeKind::Corten | RuntimeKind::Other => "the runtime's configuration",
    }
}

/// The settings for the CNI configuration directory and for the plugins' directory.
pub fn cni_settings(runtime: RuntimeKind) -> [&'static str; 2] {
    match runtime {
        RuntimeKind::CriO => ["CRI-O's network_dir", "its plugin_dirs"],
        RuntimeKind::Docker => ["cri-dockerd's --cni-conf-dir", "its --cni-bin-dir"],
        RuntimeKind::Corten => ["the --cni-conf-dir of corten runtime", "its --cni-bin-dir"],
        RuntimeKind::Containerd | RuntimeKind::Other => {
            ["the runtime's CNI configuration directory", "its plugin directory"]
        }
    }
}
