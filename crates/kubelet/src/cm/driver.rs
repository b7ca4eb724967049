//! Detects the container runtime's cgroup driver. The kubelet and the runtime must use the same one.

use cri::v1;

/// How cgroups are created (`cgroupDriver`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CgroupDriver {
    #[default]
    Cgroupfs,
    Systemd,
}

impl std::fmt::Display for CgroupDriver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            CgroupDriver::Cgroupfs => "cgroupfs",
            CgroupDriver::Systemd => "systemd",
        })
    }
}

impl std::str::FromStr for CgroupDriver {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        match name {
            "cgroupfs" => Ok(CgroupDriver::Cgroupfs),
            "systemd" => Ok(CgroupDriver::Systemd),
            _ => Err("must be cgroupfs or systemd"),
        }
    }
}

/// Reads the driver from `RuntimeConfig`, or from the configuration that containerd 1.x reports instead.
/// Returns `None` if the runtime reports neither.
pub async fn runtime_cgroup_driver(runtime: &cri::Client) -> Result<Option<CgroupDriver>, cri::Error> {
    match runtime.runtime_config().await {
        Ok(reply) => Ok(reply.linux.map(|linux| match linux.cgroup_driver() {
            v1::CgroupDriver::Systemd => CgroupDriver::Systemd,
            v1::CgroupDriver::Cgroupfs => CgroupDriver::Cgroupfs,
        })),
        Err(error) if error.is_unimplemented() => {
            Ok(runtime.info().await?.get("config").and_then(|config| from_containerd_config(config)))
        }
        Err(error) => Err(error),
    }
}

/// Only the runc shim has the `SystemdCgroup` option. It uses cgroupfs by default.
fn from_containerd_config(json: &str) -> Option<CgroupDriver> {
    let config: serde_json::Value = serde_json::from_str(json).ok()?;
    let containerd = &config["containerd"];
    let default = &containerd["runtimes"][containerd["defaultRuntimeName"].as_str()?];
    if default["options"]["SystemdCgroup"] == true || config["systemdCgroup"] == true {
        return Some(CgroupDriver::Systemd);
    }
    default["runtimeType"].as_str()?.starts_with("io.containerd.runc.").then_some(CgroupDriver::Cgroupfs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_runtime_of_containerd_decides() {
        for (shim, options, expect) in [
            ("runc.v2", r#"{"SystemdCgroup": true}"#, Some(CgroupDriver::Systemd)),
            ("runc.v2", r#"{"SystemdCgroup": false}"#, Some(CgroupDriver::Cgroupfs)),
            ("runc.v2", "null", Some(CgroupDriver::Cgroupfs)),
            ("runsc.v1", "{}", None),
        ] {
            let config = format!(
                r#"{{"systemdCgroup": false, "containerd": {{"defaultRuntimeName": "b", "runtimes": {{
                "a": {{"options": {{"SystemdCgroup": true}}}},
                "b": {{"runtimeType": "io.containerd.{shim}", "options": {options}}}}}}}}}"#
            );
            assert_eq!(from_containerd_config(&config), expect, "{shim} {options}");
        }
        assert_eq!(["", "{}", "[]"].map(from_containerd_config), [None; 3]);
    }
}
