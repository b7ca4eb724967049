//! Checks a device plugin's response to `Allocate`, and adds it to a container's configuration. Pure.

use api::core::v1::Container;
use cri::v1;
use plugin_api::devices::device_plugin::ContainerAllocateResponse;
use prost::Message as _;

use crate::devices::cdi;
use crate::plugins::rpc;
use crate::pod::budget::Budget;
use crate::pod::env;

/// Each response is kept in memory and in the checkpoint.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

pub fn check(response: &ContainerAllocateResponse) -> Result<(), String> {
    if response.encoded_len() > MAX_RESPONSE_BYTES {
        return Err(format!("it has more than {MAX_RESPONSE_BYTES} bytes"));
    }
    let of_mounts = response.mounts.iter().flat_map(|mount| [&mount.host_path, &mount.container_path]);
    let on_host = response.devices.iter().map(|device| &device.host_path);
    // Without a path in the container, a device keeps its own.
    let in_container =
        response.devices.iter().map(|device| &device.container_path).filter(|path| !path.is_empty());
    if let Some(path) =
        of_mounts.chain(on_host).chain(in_container).find(|p| !p.starts_with('/') || p.contains('\0'))
    {
        return Err(format!("{:?} is not an absolute path", rpc::shorten(path)));
    }
    let is_invalid = |(name, value): &(&String, &String)| {
        name.is_empty() || name.contains(['=', '\0']) || value.contains('\0')
    };
    if let Some((name, _)) = response.envs.iter().find(is_invalid) {
        return Err(format!("the environment variable {:?} is invalid", rpc::shorten(name)));
    }
    response.cdi_devices.iter().try_for_each(|device| cdi::check_name(&device.name))
}

/// In a conflict, the pod's and the kubelet's own settings win, and then the earlier response.
pub fn apply(
    response: &ContainerAllocateResponse,
    container: &Container,
    config: &mut v1::ContainerConfig,
) -> Result<(), String> {
    let mut taken = ordered::btree_set(config.mounts.iter().map(|mount| mount.container_path.clone()));
    for mount in response.mounts.iter().filter(|mount| taken.insert(mount.container_path.clone())) {
        config.mounts.push(v1::Mount {
            container_path: mount.container_path.clone(),
            host_path: mount.host_path.clone(),
            readonly: mount.read_only,
            ..v1::Mount::default()
        });
    }
    let mut taken = ordered::btree_set(config.devices.iter().map(|device| device.container_path.clone()));
    for device in &response.devices {
        let path = if device.container_path.is_empty() { &device.host_path } else { &device.container_path };
        if taken.insert(path.clone()) {
            let (host_path, permissions) = (device.host_path.clone(), device.permissions.clone());
            config.devices.push(v1::Device { container_path: path.clone(), host_path, permissions });
        }
    }
    for (key, value) in &response.annotations {
        config.annotations.entry(key.clone()).or_insert_with(|| value.clone());
    }
    cdi::add(config, response.cdi_devices.iter().map(|device| &device.name));
    if response.envs.is_empty() {
        return Ok(());
    }

    let mut variables = response.envs.clone();
    variables
        .extend(config.envs.iter().map(|v| (v.key.clone(), String::from_utf8_lossy(&v.value).into_owned())));
    let taken = ordered::btree_set(config.envs.iter().map(|variable| variable.key.clone()));
    let new = response.envs.iter().filter(|(key, _)| !taken.contains(*key));
    config
        .envs
        .extend(new.map(|(key, value)| v1::KeyValue { key: key.clone(), value: value.clone().into_bytes() }));
    // The command may refer to the plugin's variables.
    let budget = Budget::of_container("the command");
    let expand = |words: &Option<Vec<String>>| {
        let expand = |word: &String| env::expand(word, &budget, |name| variables.get(name).cloned());
        words.iter().flatten().map(expand).collect::<Result<Vec<_>, _>>()
    };
    (config.command, config.args) = (expand(&container.command)?, expand(&container.args)?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use plugin_api::devices::device_plugin::{CdiDevice, DeviceSpec, Mount};

    use super::*;

    fn response() -> ContainerAllocateResponse {
        let pairs = [("OWN".to_owned(), "plugin".to_owned()), ("NEW".to_owned(), "plugin".to_owned())];
        let mount =
            |path: &str| Mount { container_path: path.into(), host_path: "/host".into(), read_only: true };
        ContainerAllocateResponse {
            envs: pairs.clone().into(),
            mounts: vec![mount("/own"), mount("/new")],
            devices: vec![DeviceSpec { host_path: "/dev/a".into(), ..DeviceSpec::default() }],
            annotations: pairs.into(),
            cdi_devices: vec![CdiDevice { name: "a.com/b=c".into() }],
        }
    }

    #[test]
    fn a_wrong_response_is_refused() {
        assert_eq!(check(&response()), Ok(()));
        let refusal = |change: fn(&mut ContainerAllocateResponse)| {
            let mut response = response();
            change(&mut response);
            check(&response).unwrap_err()
        };
        assert_eq!(refusal(|r| r.mounts[0].host_path = "etc".into()), "\"etc\" is not an absolute path");
        assert_eq!(refusal(|r| r.devices[0].host_path.clear()), "\"\" is not an absolute path");
        assert!(refusal(|r| r.envs = [("A=B".into(), String::new())].into()).contains("\"A=B\" is invalid"));
        assert!(refusal(|r| r.cdi_devices[0].name = "gpu".into()).contains("vendor/class=name"));
        assert!(refusal(|r| r.envs = [("A".into(), "a".repeat(2 << 20))].into()).contains("more than"));
    }

    #[test]
    fn a_plugin_adds_and_overrides_nothing() {
        let container =
            Container { args: Some(vec!["$(OWN) $(NEW) $$(NEW)".into()]), ..Container::default() };
        let mut config = v1::ContainerConfig {
            envs: vec![v1::KeyValue { key: "OWN".into(), value: b"pod".into() }],
            mounts: vec![v1::Mount { container_path: "/own".into(), ..v1::Mount::default() }],
            annotations: [("OWN".to_owned(), "pod".to_owned())].into(),
            ..v1::ContainerConfig::default()
        };
        for _ in 0..2 {
            apply(&response(), &container, &mut config).unwrap();
        }
        assert_eq!(config.args, ["pod plugin $(NEW)"]);
        assert_eq!(Vec::from_iter(config.envs.iter().map(|v| &v.value[..])), [&b"pod"[..], b"plugin"]);
        assert_eq!(
            Vec::from_iter(config.mounts.iter().map(|m| (&*m.container_path, m.readonly))),
            [("/own", false), ("/new", true)]
        );
        assert_eq!(Vec::from_iter(config.devices.iter().map(|d| &d.container_path)), ["/dev/a"]);
        assert_eq!((&*config.annotations["OWN"], &*config.annotations["NEW"]), ("pod", "plugin"));
        assert_eq!(config.cdi_devices.len(), 1);
    }
}
