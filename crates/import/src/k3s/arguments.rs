//! The settings of k3s as it merges them: its flags beat its configuration files, which beat its variables.

use std::path::Path;

use anyhow::Result;
use settings::config_file::{self, Value};

use crate::config::Config;
use crate::host::{self, Variables};

/// The keys whose flags add up. Those that end in `-arg` do too.
const LISTS: [&str; 14] = [
    "airgap-extra-registry",
    "cluster-cidr",
    "cluster-dns",
    "disable",
    "etcd-snapshot-restrictions",
    "node-external-dns",
    "node-external-ip",
    "node-internal-dns",
    "node-ip",
    "node-label",
    "node-taint",
    "service-cidr",
    "servicelb-blocked-ports",
    "tls-san",
];

const SHORT_NAMES: [(&str, &str); 7] = [
    ("c", "config"),
    ("d", "data-dir"),
    ("i", "node-ip"),
    ("l", "log"),
    ("o", "write-kubeconfig"),
    ("s", "server"),
    ("t", "token"),
];

/// The variables that are not `K3S_` and their key in capitals.
const ODD_VARIABLES: [(&str, &str); 9] = [
    ("AWS_ACCESS_KEY_ID", "etcd-s3-access-key"),
    ("AWS_SECRET_ACCESS_KEY", "etcd-s3-secret-key"),
    ("AWS_SESSION_TOKEN", "etcd-s3-session-token"),
    ("K3S_CONFIG_FILE", "config"),
    ("K3S_KUBECONFIG_GROUP", "write-kubeconfig-group"),
    ("K3S_KUBECONFIG_MODE", "write-kubeconfig-mode"),
    ("K3S_KUBECONFIG_NAME", "write-kubeconfig-name"),
    ("K3S_KUBECONFIG_OUTPUT", "write-kubeconfig"),
    ("K3S_URL", "server"),
];

/// The other keys that have a variable.
const WITH_VARIABLE: &str = "agent-token agent-token-file apiserver-bind-address apiserver-port cluster-init data-dir \
    datastore-endpoint debug lb-server-port node-name resolv-conf selinux supervisor-port system-default-registry token \
    token-file vpn-auth vpn-auth-file";

fn long_name(key: &str) -> &str {
    SHORT_NAMES.iter().find(|(short, _)| *short == key).map_or(key, |(_, long)| long)
}

fn put(config: &mut Config, key: &str, value: &str) {
    let key = long_name(key);
    if ["disable", "tls-san"].contains(&key) {
        value
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .for_each(|item| config.add(key, item));
    } else if LISTS.contains(&key) || key.ends_with("-arg") {
        config.add(key, value);
    } else {
        config.set(key, value);
    }
}

fn of_variables(variables: &Variables) -> Config {
    let regular =
        WITH_VARIABLE.split(' ').map(|key| (format!("K3S_{}", key.to_uppercase().replace('-', "_")), key));
    let mut config = Config::default();
    for (name, key) in regular.chain(ODD_VARIABLES.map(|(name, key)| (name.to_owned(), key))) {
        variables
            .get(&name)
            .filter(|value| !value.is_empty())
            .into_iter()
            .for_each(|value| config.set(key, value));
    }
    config
}

pub fn merge(words: &[String], variables: &Variables, default_file: &Path) -> Result<Config> {
    let mut config = of_variables(variables);
    let flags = Vec::from_iter(host::flags(words).into_iter().map(|(key, value)| (long_name(key), value)));
    let of_flag = flags.iter().find(|(key, _)| *key == "config").map(|(_, file)| (*file).to_owned());
    let file = config.take("config").or(of_flag).map_or(default_file.to_owned(), Into::into);
    for entry in config_file::load_if_present(&file)? {
        if !entry.append {
            config.take(long_name(&entry.key));
        }
        match &entry.value {
            Value::One(value) => put(&mut config, &entry.key, value),
            Value::List(values) => values.iter().for_each(|value| put(&mut config, &entry.key, value)),
        }
    }
    flags
        .into_iter()
        .filter(|(key, _)| *key != "config")
        .for_each(|(key, value)| put(&mut config, key, value));
    for key in ["cluster-cidr", "cluster-dns", "node-external-ip", "node-ip", "service-cidr"] {
        let joined = Vec::from_iter(config.values(key)).join(",").replace(' ', "");
        config.take(key);
        if !joined.is_empty() {
            config.set(key, joined);
        }
    }
    Ok(config)
}

/// Adds the keys that are missing from the flags which a Node's annotation has recorded, without their secrets.
pub fn add_recorded(config: &mut Config, annotation: &str) {
    let words: Vec<String> = serde_json::from_str(annotation).unwrap_or_default();
    let mut recorded = merge(&words, &Variables::new(), "".as_ref()).unwrap_or_default();
    recorded.items.retain(|item| item.value != "********" && config.get(&item.key).is_none());
    config.items.append(&mut recorded.items);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::Content;

    #[test]
    fn flags_beat_files_which_beat_variables_and_lists_add_up() {
        let main = "token: file\nnode-name: file\ntls-san: [a]\ndisable: traefik,servicelb\nnode-label: [a=1]\n\
            write-kubeconfig-mode: 0644\nnode-ip:\n- 192.0.2.1\n- fd00::1";
        let saves: [fn(&str) -> Vec<u8>; 3] = [
            |text| text.into(),
            |text| format!("\u{feff}{}\r\n", text.replace('\n', "\r\n")).into(),
            |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ];
        for save in saves {
            let temporary = tempfile::tempdir().unwrap();
            let file = temporary.path().join("config.yaml");
            for (path, text) in [
                (file.clone(), main),
                (file.with_added_extension("d").join("a.yml"), "tls-san+: b\nnode-label: b=2"),
            ] {
                Content::File(save(text), 0o600).write(&path).unwrap();
            }
            let words = "server --tls-san c -t flag --debug --kubelet-arg --max-pods=5 --selinux=false";
            let words = Vec::from_iter(words.split(' ').map(str::to_owned));
            let variables = [("K3S_NODE_NAME", "variable"), ("K3S_URL", "https://a"), ("K3S_OTHER", "a")];
            let mut config =
                merge(&words, &variables.map(|(name, value)| (name.into(), value.into())).into(), &file)
                    .unwrap();
            add_recorded(
                &mut config,
                r#"["server","--node-name","old","--agent-token","********","--docker"]"#,
            );
            let mut found =
                Vec::from_iter(config.items.iter().map(|item| format!("{}={}", item.key, item.value)));
            found.sort();
            let expected = "debug=true disable=servicelb disable=traefik docker=true kubelet-arg=--max-pods=5 \
                node-ip=192.0.2.1,fd00::1 node-label=b=2 node-name=file selinux=false server=https://a tls-san=a \
                tls-san=b tls-san=c token=flag write-kubeconfig-mode=0644";
            assert_eq!(found.join(" "), expected);
        }
    }
}
