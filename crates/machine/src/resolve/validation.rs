//! Validates the settings that configure the Kubernetes components, before they are saved.

use std::sync::Arc;

use anyhow::{Result, bail};
use bytes::Bytes;
use client::{Body, Client, SharedInformers, Transport, TransportError};
use components::apiserver::in_process as apiserver_args;
use components::controller_manager::in_process as controller_args;
use components::proxy::in_process as proxy_args;
use components::scheduler::in_process as scheduler_args;
use controllers::Controllers;
use futures::future::BoxFuture;
use process::world::World;
use scheduler::Scheduler;
use settings::error_list::ErrorList;
use settings::options::Feature;
use settings::problems::Problem;
use settings::{Directory, Settings};

use crate::configs::certificates::subject_alternative_names;
use crate::configs::component_options;
use crate::kubeconfigs;

/// Finds the errors that a start would hit, so that an invalid setting is never saved. Reads the files that
/// the settings name, and changes nothing. Warnings are left to the start.
pub(crate) fn validate(directory: &Directory, settings: &Settings) -> Result<()> {
    let (warnings, mut errors) = (&mut Vec::new(), ErrorList::default());
    errors.keep(crate::configs::kubelet::requested(directory, settings, warnings));
    errors.keep(check_proxy(settings, warnings));
    let options = &settings.control_plane;
    for name in options.tls_san.chunks(1) {
        errors.keep(subject_alternative_names(name));
    }
    errors.keep(options.service_node_port_range.as_deref().map_or(Ok(()), apiserver_args::check_node_ports));
    errors.keep(kubeconfigs::Permissions::of(options));
    errors.keep(crate::configs::traffic::validate(settings));
    errors.keep(crate::configs::backups::BackupSchedule::of(settings));
    let arguments =
        [&options.kube_apiserver_arg, &options.kube_controller_manager_arg, &options.kube_scheduler_arg];
    if arguments.iter().any(|arguments| !arguments.is_empty()) {
        // Some checks are made only when a component is built. Building starts nothing.
        build_control_plane(settings, warnings, &mut errors);
    }
    errors.finish()
}

fn check_proxy(settings: &Settings, warnings: &mut Vec<Problem>) -> Result<()> {
    let default = proxy::Config::new(&settings.node_name);
    let mode = proxy_args::COMPONENT
        .configure(warnings, || proxy_args::setup(&component_options::proxy(settings), default))?
        .config
        .mode;
    // Such connections reach their endpoint from the node itself, to which policies do not apply.
    if matches!(mode, proxy::Mode::Ipvs | proxy::Mode::Userspace)
        && settings.is_enabled(Feature::KubeProxy)
        && settings.is_enabled(Feature::NetworkPolicy)
    {
        bail!(
            "in the proxy mode {}, connections through a Service would bypass NetworkPolicy: add --disable \
             network-policy, or use the mode nftables or iptables",
            mode.name()
        );
    }
    Ok(())
}

fn build_control_plane(settings: &Settings, warnings: &mut Vec<Problem>, errors: &mut ErrorList) {
    let release =
        component_options::emulated_version(settings).unwrap_or(apimachinery::version::Release::BINARY);
    let (World { clock, entropy }, client) = (World::real(), Client::new(Arc::new(NoServer), "corten"));
    errors.keep(apiserver_args::COMPONENT.configure(warnings, || {
        apiserver_args::Arguments::parse(&component_options::api_server(settings, release))?.check()
    }));
    errors.keep(controller_args::COMPONENT.configure(warnings, || {
        let config = controller_args::config(&component_options::controllers(settings, release))?;
        Ok(Controllers::build(config, client.clone(), clock.clone(), entropy.clone()).map(drop)?)
    }));
    errors.keep(scheduler_args::COMPONENT.configure(warnings, || {
        let informers = SharedInformers::new(client.clone(), entropy.clone());
        let config = scheduler_args::config(&component_options::scheduler(settings, release))?;
        Ok(Scheduler::build(config, client, clock, entropy, informers).map(drop)?)
    }));
}

/// The transport of components that are built but never run.
struct NoServer;

impl Transport for NoServer {
    fn send(
        &self,
        _: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        Box::pin(std::future::pending())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use settings::example as settings;
    use settings::options::{ControlPlaneOptions, NodeOptions};

    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        node: NodeOptions,
        #[command(flatten)]
        control_plane: ControlPlaneOptions,
    }

    #[test]
    fn wrong_settings_are_found_and_nothing_is_written() {
        let (data, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let directory = Directory::new(data.path()).unwrap();
        let policy = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n";
        let scheduler = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n\
                         profiles: [{plugins: {score: {enabled: [{name: Nonsense}]}}}]\n";
        std::fs::write(files.path().join("policy"), policy).unwrap();
        std::fs::write(files.path().join("scheduler"), scheduler).unwrap();
        std::fs::write(files.path().join("marked"), "\u{feff}nameserver 192.0.2.53\n").unwrap();
        let audit = "--kube-apiserver-arg=audit-policy-file=FILES/policy --kube-apiserver-arg=audit-log-path";
        for (line, expect) in [
            ("", ""),
            (
                "--max-pods=200 --kubelet-arg=max-pods=200 --node-label=disk=ssd --node-taint=only=infra:NoSchedule \
                 --system-reserved=memory=500Mi --service-node-port-range=80-32767 --resolv-conf=FILES/policy",
                "",
            ),
            ("--node-label= --node-taint= --tls-san= --kubelet-arg= --system-reserved=", ""),
            ("--kube-apiserver-arg=oidc-issuer-url=https://a.test --kube-apiserver-arg=oidc-client-id=a", ""),
            (&format!("{audit}=DATA/logs/audit.log"), ""),
            (&format!("{audit}=FILES"), "no file can be created there"),
            ("--kubelet-arg=image-gc-high-threshold=85", ""),
            ("--kubelet-arg=image-gc-high-threshold=70", "--image-gc-low-threshold"),
            ("--max-pods=0", "--max-pods"),
            ("--node-label=a/b/c=d", "--node-label \"a/b/c=d\""),
            ("--node-label=a=no_", "--node-label \"a=no_\""),
            ("--kubelet-arg=node-labels=a=no_", "--kubelet-arg: label \"a=no_\""),
            ("--node-taint=a=b", "--node-taint \"a=b\""),
            ("--node-taint=a=b:Never", "NoSchedule, PreferNoSchedule, NoExecute"),
            ("--system-reserved=memory", "--system-reserved: \"memory\": give RESOURCE=AMOUNT"),
            ("--system-reserved=memory=500Pi", "reserves more memory than this machine has"),
            ("--system-reserved=gpu=1", "gpu cannot be reserved"),
            ("--resolv-conf=FILES/marked", "without a byte order mark"),
            ("--resolv-conf=FILES/none", "--resolv-conf: reading"),
            ("--kubelet-arg=resolv-conf=FILES/none", "--kubelet-arg: resolv-conf: reading"),
            ("--service-node-port-range=9-1", "--service-node-port-range takes FROM-TO"),
            ("--tls-san=https://a.test", "--tls-san"),
            (
                "--load-balancer-pool=192.0.2.8/29,192.0.2.20 --ingress-shared-hosts=*.a.test --acme-email=a@b.test",
                "",
            ),
            ("--load-balancer-pool=192.0.2.9-192.0.2.8", "--load-balancer-pool \"192.0.2.9-"),
            ("--ingress-trusted-proxies=192.0.2.0/28,2001:db8::1 --ingress-proxy-protocol=192.0.2.9", ""),
            ("--ingress-trusted-proxies=a.test", "--ingress-trusted-proxies \"a.test\""),
            ("--ingress-proxy-protocol=true", "give a CIDR or an IP address"),
            ("--ingress-default-certificate=default/wildcard", ""),
            ("--ingress-default-certificate=wildcard", "give a Secret as NAMESPACE/NAME"),
            ("--ingress-http-port=443", "must be two ports"),
            ("--ingress-shared-hosts=https://a.test", "--ingress-shared-hosts"),
            ("--acme-email=admin", "--acme-email"),
            ("--acme-server=https://a.test", "need --acme-email"),
            ("--acme-email=a@b.test --acme-server=http://a.test", "--acme-server"),
            ("--acme-email=a@b.test --acme-ca-file=FILES/policy", "--acme-ca-file"),
            ("--backup-schedule=@daily", "needs --backup-repository"),
            ("--backup-schedule=@daily --backup-repository=/r", "needs --backup-password-file"),
            ("--backup-schedule=@daily --backup-repository=/r --backup-password-file=FILES/none", ""),
            ("--write-kubeconfig-mode=rw", "--write-kubeconfig-mode"),
            ("--write-kubeconfig-group=no-such-group", "--write-kubeconfig-group"),
            ("--kubelet-arg=node-ip=192.0.2.9", "use --node-ip"),
            ("--kube-proxy-arg=nonsense", "kube-proxy has no flag"),
            ("--kube-apiserver-arg=feature-gates=Nonsense=true", "unrecognized feature gate"),
            ("--kube-controller-manager-arg=controllers=*,-nonsense", "not in the list of known controllers"),
            ("--kube-controller-manager-arg=node-cidr-mask-size=8", "does not fit"),
            ("--kube-scheduler-arg=config=FILES/scheduler", "Nonsense"),
        ] {
            let places = line.replace("FILES", files.path().to_str().unwrap());
            let places = places.replace("DATA", data.path().to_str().unwrap());
            let Line { node, control_plane } = Line::parse_from(words(&format!("up {places}")));
            let result = validate(&directory, &Settings { node, control_plane, ..settings() });
            let error = result.err().map(|error| format!("{error:#}")).unwrap_or_default();
            assert!(error.contains(expect) && error.is_empty() == expect.is_empty(), "{line}: {error}");
        }
        assert_eq!(std::fs::read_dir(data.path()).unwrap().count(), 0);
    }

    #[test]
    fn names_and_addresses_for_the_certificate() {
        let given = words("Kube.Site.Example. *.lan my_host 192.0.2.50 [2001:db8::1] ::1");
        let (names, addresses) = subject_alternative_names(&given).unwrap();
        assert_eq!(names, ["kube.site.example", "*.lan", "my_host"]);
        assert_eq!(format!("{addresses:?}"), "[192.0.2.50, 2001:db8::1, ::1]");
        for wrong in ["a.test:6443", "192.0.2.256", "10.0.0.0/8", "*", "a.*.test", "a b", "bücher.test", "."]
        {
            assert!(subject_alternative_names(&[wrong.to_owned()]).is_err(), "{wrong}");
        }
    }
}
