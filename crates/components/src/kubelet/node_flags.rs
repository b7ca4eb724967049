//! The kubelet's flags for static pods from a URL, its own cgroups and the cloud provider, and the checks
//! that they share with the configuration file.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use http::{HeaderMap, HeaderName, HeaderValue};
use kubelet::Config;
use kubelet::config::ManifestUrl;

#[derive(Args)]
pub struct NodeFlags {
    /// A URL that responds with static pods: a Pod or a PodList
    #[arg(long, value_name = "URL")]
    manifest_url: Option<String>,
    /// Headers for the requests to --manifest-url
    #[arg(long, value_name = "NAME:VALUE", value_delimiter = ',')]
    manifest_url_header: Option<Vec<String>>,
    /// How often --manifest-url is read [default: 20s]
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::positive_duration)]
    http_check_frequency: Option<Duration>,
    /// Request and renew the serving certificate through CertificateSigningRequests [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    rotate_server_certificates: Option<bool>,
    /// The cgroup that the kubelet moves itself into
    #[arg(long, value_name = "GROUP")]
    kubelet_cgroups: Option<String>,
    /// The cgroup that the processes of the root cgroup are moved into
    #[arg(long, value_name = "GROUP")]
    system_cgroups: Option<String>,
    /// With external, a cloud controller manager initializes the Node and sets its addresses
    #[arg(long, value_name = "NAME")]
    cloud_provider: Option<String>,
}

impl NodeFlags {
    /// Applies the flags over the file's settings, and checks the result.
    pub fn apply(self, config: &mut Config) -> Result<()> {
        if let Some(text) = &self.manifest_url {
            config.static_pod_url = manifest_url(text).context("--manifest-url")?;
        }
        if let Some(entries) = &self.manifest_url_header {
            let pairs = entries.iter().filter(|entry| !entry.is_empty()).map(|entry| entry.split_once(':'));
            let pairs =
                pairs.collect::<Option<Vec<_>>>().context("--manifest-url-header: give NAME:VALUE")?;
            config.static_pod_url_header = headers(pairs).context("--manifest-url-header")?;
        }
        config.http_check_frequency = self.http_check_frequency.unwrap_or(config.http_check_frequency);
        config.server_tls_bootstrap = self.rotate_server_certificates.unwrap_or(config.server_tls_bootstrap);
        self.kubelet_cgroups.into_iter().for_each(|group| config.kubelet_cgroups = group);
        self.system_cgroups.into_iter().for_each(|group| config.system_cgroups = group);
        let provider = self.cloud_provider.unwrap_or_default();
        ensure!(
            ["", "external"].contains(&provider.as_str()),
            "--cloud-provider={provider}: give external, and run that provider's cloud controller manager"
        );
        config.external_cloud_provider = provider == "external";
        check(config)
    }
}

/// Errors do not repeat the URL, which may hold a password.
pub fn manifest_url(text: &str) -> Result<Option<ManifestUrl>> {
    Some(text).filter(|text| !text.is_empty()).map(str::parse).transpose().map_err(anyhow::Error::msg)
}

/// The values are marked as secrets.
pub fn headers<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<HeaderMap> {
    let header = |(name, value): (&str, &str)| {
        let name: HeaderName = name.trim().parse().map_err(|_| anyhow!("a header has an invalid name"))?;
        let mut value = HeaderValue::from_bytes(value.trim().as_bytes())
            .map_err(|_| anyhow!("{name} has an invalid value"))?;
        value.set_sensitive(true);
        Ok((name, value))
    };
    pairs.into_iter().map(header).collect()
}

fn check(config: &Config) -> Result<()> {
    for (field, group) in
        [("kubeletCgroups", &config.kubelet_cgroups), ("systemCgroups", &config.system_cgroups)]
    {
        let has_dots = group.split('/').any(|part| part == "." || part == "..");
        ensure!(!has_dots, "{field} {group:?}: give a cgroup's path without . and .., such as /system.slice");
    }
    let system = &config.system_cgroups;
    ensure!(
        system.is_empty() || !system.trim_matches('/').is_empty(),
        "systemCgroups cannot be the root cgroup"
    );
    ensure!(
        !config.serialize_image_pulls || config.max_parallel_image_pulls.is_none_or(|most| most == 1),
        "maxParallelImagePulls can be above 1 only if serializeImagePulls is false"
    );
    Ok(())
}
