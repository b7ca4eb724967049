//! Command lines as Go reads them, where clap is stricter: installers write `--profiling=False`.

use std::any::TypeId;

use apiserver::server::features::boolean;
use clap::Arg;

/// Lets a flag that is true or false take all of Go's words for that.
pub fn as_in_go(flag: Arg) -> Arg {
    if flag.get_value_parser().type_id() == TypeId::of::<bool>() { flag.value_parser(truth) } else { flag }
}

fn truth(text: &str) -> Result<bool, &'static str> {
    boolean(text).ok_or("it is true or false")
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use crate::Cli;

    fn words(line: &str) -> impl Iterator<Item = &str> {
        ["corten"].into_iter().chain(line.split_whitespace())
    }

    /// `refusal` is a part of what is said; empty if the line is taken.
    fn check(line: &str, refusal: &str) {
        let said = Cli::try_parse_from(words(line)).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(said.contains(refusal) && said.is_empty() == refusal.is_empty(), "{line}: {said}");
    }

    #[test]
    fn truth_in_any_of_gos_words_and_the_last_counts() {
        for (flags, expect) in [
            ("--leader-elect=False", false),
            ("--leader-elect=1", true),
            ("--leader-elect --leader-elect=f", false),
        ] {
            let line = format!("kube-scheduler --kubeconfig=k {flags}");
            let matches = Cli::command().try_get_matches_from(words(&line)).unwrap();
            let (_, given) = matches.subcommand().unwrap();
            assert_eq!(given.get_one::<bool>("leader_elect"), Some(&expect), "{flags}");
        }
        check("kube-scheduler --kubeconfig=k --leader-elect=no", "it is true or false");
        check(
            "kube-apiserver --service-account-signing-key-file=k --profiling=False --anonymous-auth=True",
            "",
        );
        check(
            "kube-apiserver --service-account-signing-key-file=k --profiling=True",
            "profiling is not built",
        );
    }

    #[test]
    fn flags_without_effect_have_their_values_checked() {
        for (flags, refusal) in [
            ("--kube-api-qps=0.5 --kube-api-burst=-1 --profiling --contention-profiling=F", ""),
            ("--min-resync-period 12h --controller-start-interval=0 --cloud-config=", ""),
            ("--kube-api-qps=abc", "it is a number"),
            ("--kube-api-qps=abc --kube-api-qps=5", "it is a number"),
            ("--kube-api-qps", "a value is required"),
            ("--kube-api-burst=0.5", "it is a whole number"),
            ("--profiling=no", "it is true or false"),
            ("--min-resync-period=12", "it is a duration"),
        ] {
            check(&format!("kube-controller-manager --kubeconfig=k {flags}"), refusal);
        }
    }

    #[test]
    fn values_that_would_do_harm() {
        let server = "kube-apiserver --service-account-signing-key-file=k";
        let controllers = "kube-controller-manager --kubeconfig=k";
        for (program, flag, refusal) in [
            (server, "--request-timeout=0", "longer than 0s"),
            (server, "--request-timeout=2562047h", ""),
            (server, "--request-timeout=2562048h", "292 years"),
            (server, "--secure-port=0", "invalid value"),
            (server, "--service-account-issuer=", "a value is required"),
            (controllers, "--node-monitor-period=0s", "longer than 0s"),
            (controllers, "--horizontal-pod-autoscaler-sync-period=0s", "longer than 0s"),
            (controllers, "--legacy-service-account-token-clean-up-period=0s", "longer than 0s"),
            (controllers, "--concurrent-job-syncs=0", "greater than 0"),
            (controllers, "--secure-port=0 --resource-quota-sync-period=0s", ""),
        ] {
            check(&format!("{program} {flag}"), refusal);
        }
    }

    /// What they set besides kubeadm's flags.
    #[test]
    fn the_flags_of_installers() {
        let server = "kube-apiserver --service-account-signing-key-file=k";
        let (controllers, scheduler) =
            ("kube-controller-manager --kubeconfig=k", "kube-scheduler --config=c");
        let hardened = "--profiling=False --bind-address=:: --feature-gates=RotateKubeletServerCertificate=true \
            --tls-min-version=VersionTLS12 --tls-cipher-suites=TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305";
        for (program, flags, refusal) in [
            // kubespray
            (server, hardened, ""),
            (controllers, hardened, ""),
            (scheduler, hardened, ""),
            (controllers, "--configure-cloud-routes=false --flex-volume-plugin-dir=/d", ""),
            // Talos
            (controllers, "--use-service-account-credentials --use-service-account-credentials=true", ""),
            (scheduler, "--authentication-tolerate-lookup-failure=false", ""),
            // RKE2
            (controllers, "--permit-port-sharing=true --controllers=*,-service,-route", ""),
            // k0s
            (server, "--shutdown-watch-termination-grace-period=18s", ""),
            // kOps
            (server, "--apiserver-count=1", ""),
            (server, "--etcd-servers-overrides=/events#https://127.0.0.1:4002", ""),
            (server, "--etcd-servers-overrides=/events#a;b,events.k8s.io/events#a", ""),
            (server, "--etcd-servers-overrides=/events#a,coordination.k8s.io/leases#b", "only events"),
            (server, "--etcd-servers-overrides=/pods#a --etcd-servers-overrides=/events#a", "only events"),
            (server, "--etcd-servers-overrides=example.com/events#a", "only events"),
            (server, "--etcd-servers-overrides=/events", "group/resource#servers"),
            (server, "--etcd-servers-overrides=events#a", "group/resource#servers"),
            (server, "--etcd-servers-overrides=/events#a;", "group/resource#servers"),
            (server, "--etcd-servers-overrides=/events#a#b", "group/resource#servers"),
            (controllers, "--cloud-provider=external --attach-detach-reconcile-sync-period=1m0s", ""),
            (controllers, "--cloud-provider=aws", "a cloud has a controller manager of its own"),
            // Gardener
            (server, "--livez-grace-period=1m", ""),
            (server, "--livez-grace-period=-1m", "invalid value"),
            (server, "--vmodule=httplog=3", ""),
            (controllers, "--vmodule=graph_builder=3,garbage*=2", ""),
            // kind
            (controllers, "--enable-hostpath-provisioner=true", ""),
            (controllers, "--enable-hostpath-provisioner=false", ""),
        ] {
            check(&format!("{program} {flags}"), refusal);
        }
    }
}
