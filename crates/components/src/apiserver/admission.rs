//! `kube-apiserver`'s flags that enable and configure admission plugins.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use api::feature_gates::Gates;
use apiserver::admission::configuration::Configuration;
use apiserver::admission::{Chain, is_on, names};
use clap::Args;
use clap::builder::PossibleValuesParser;
use process::text::read;

#[derive(Args, Debug)]
pub struct AdmissionFlags {
    /// Admission plugins to enable in addition to the default ones
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = PossibleValuesParser::new(names()))]
    enable_admission_plugins: Vec<String>,
    /// Default admission plugins to disable
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = PossibleValuesParser::new(names()))]
    disable_admission_plugins: Vec<String>,
    /// An AdmissionConfiguration: the settings of plugins, and the credentials for webhooks
    #[arg(long, value_name = "FILE")]
    admission_control_config_file: Option<PathBuf>,
    /// The tolerationSeconds for not-ready:NoExecute of pods that have no such toleration
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    default_not_ready_toleration_seconds: i64,
    /// The tolerationSeconds for unreachable:NoExecute of pods that have no such toleration
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    default_unreachable_toleration_seconds: i64,
}

impl AdmissionFlags {
    /// # Errors
    /// If a plugin is both enabled and disabled, or the configuration or its static manifests are invalid.
    pub fn chain(&self, gates: &Gates) -> Result<Chain> {
        let enabled: Vec<&str> = self.enable_admission_plugins.iter().map(String::as_str).collect();
        let disabled: Vec<&str> = self.disable_admission_plugins.iter().map(String::as_str).collect();
        if let Some(both) = enabled.iter().find(|name| disabled.contains(name)) {
            bail!("{both} in enable-admission-plugins and disable-admission-plugins overlapped");
        }
        let mut configuration = Configuration {
            not_ready_seconds: self.default_not_ready_toleration_seconds,
            unreachable_seconds: self.default_unreachable_toleration_seconds,
            ..Configuration::default()
        };
        if let Some(path) = &self.admission_control_config_file {
            let directory = path.parent().map(PathBuf::from).unwrap_or_default();
            let open = |name: &str| read(&directory.join(name)).map_err(|error| format!("{error:#}"));
            configuration
                .read(&read(path)?, |plugin| is_on(plugin, &enabled, &disabled), open)
                .with_context(|| format!("--admission-control-config-file {}", path.display()))?;
        }
        if let Some(plugin) = enabled.iter().find(|name| configuration.lacks(name)) {
            bail!("the admission plugin {plugin} must be configured in --admission-control-config-file");
        }
        Chain::new(&enabled, &disabled, configuration)
            .with_static_manifests(gates)
            .map_err(anyhow::Error::msg)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: AdmissionFlags,
    }

    fn chain(line: &str) -> Result<Chain, String> {
        let words = std::iter::once("kube-apiserver").chain(line.split_whitespace());
        let line = Line::try_parse_from(words).map_err(|e| e.to_string())?;
        line.flags.chain(&Gates::default()).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn flags() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.display().to_string()
        };
        file(
            "security.yaml",
            "apiVersion: pod-security.admission.config.k8s.io/v1\nkind: PodSecurityConfiguration\n\
             exemptions:\n  namespaces: [free]\n",
        );
        let config = file(
            "admission.yaml",
            "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins:\n- name: PodSecurity\n  \
             path: security.yaml\n- name: EventRateLimit\n  path: missing.yaml\n",
        );
        let set = chain(&format!(
            "--admission-control-config-file={config} --default-not-ready-toleration-seconds=5 \
             --disable-admission-plugins=ValidatingAdmissionWebhook,Priority --enable-admission-plugins=AlwaysPullImages"
        ));
        let set = set.unwrap();
        assert_eq!(set.configuration().not_ready_seconds, 5);
        assert_eq!(set.configuration().pod_security.exemptions.namespaces, ["free"]);
        // Only now is its file needed.
        let limited =
            format!("--admission-control-config-file={config} --enable-admission-plugins=EventRateLimit");
        for (line, expect) in [
            (limited.as_str(), "plugin EventRateLimit: "),
            ("--enable-admission-plugins=None", "invalid value 'None'"),
            ("--enable-admission-plugins=EventRateLimit", "EventRateLimit must be configured"),
            ("--enable-admission-plugins=ImagePolicyWebhook", "ImagePolicyWebhook must be configured"),
            (
                "--enable-admission-plugins=Priority --disable-admission-plugins=Priority",
                "Priority in enable-admission-plugins and disable-admission-plugins overlapped",
            ),
            ("--admission-control-config-file=/nowhere", "/nowhere"),
        ] {
            let why = chain(line).err().unwrap_or_default();
            assert!(why.contains(expect), "{line}: {why}");
        }
    }
}
