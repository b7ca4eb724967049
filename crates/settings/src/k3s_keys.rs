//! What Corten does with each key of k3s's server and agent, which are the flags in k3s's `pkg/cli/cmds`.
//!
//! A key that works is a flag of `up`, under its own name or as an alias. The others are accepted without effect, or
//! refused with what to use instead. `docs/compatibility/k3s.md` has the same table, and a test keeps it equal.

use super::config_file::boolean;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum K3sKey {
    Works,
    /// It is accepted and has no effect, for this reason.
    AlwaysSo(&'static str),
    /// With what to use instead.
    Refused(&'static str),
    Unknown,
}

/// What becomes of a key of k3s. [`k3s_value`] also knows the values for which that differs.
pub fn k3s_key(name: &str) -> K3sKey {
    match rule(name) {
        Some(Always(reason) | AlwaysSwitch(reason) | AlwaysOn { reason, .. }) => K3sKey::AlwaysSo(reason),
        Some(Refused(advice) | RefusedSwitch(advice) | RefusedUnless(_, advice)) => K3sKey::Refused(advice),
        None if SAME_NAME.contains(&name) || ALIASES.iter().any(|(alias, _)| *alias == name) => K3sKey::Works,
        None => K3sKey::Unknown,
    }
}

/// What becomes of a key with this value, or with this item of a list. A key that is refused is accepted with its
/// default, since templates write every key.
pub fn k3s_value(name: &str, value: &str) -> K3sKey {
    const IS_DEFAULT: K3sKey = K3sKey::AlwaysSo("this is the default");
    let is_off = boolean(value).is_ok_and(|is_on| !is_on);
    match rule(name) {
        Some(AlwaysOn { advice, .. }) if is_off => K3sKey::Refused(advice),
        Some(RefusedSwitch(_)) if is_off => IS_DEFAULT,
        Some(RefusedUnless(default, _)) if value == default => IS_DEFAULT,
        Some(Refused(_) | RefusedSwitch(_) | RefusedUnless(..)) if value.is_empty() => IS_DEFAULT,
        None if name == "datastore-endpoint" && is_other_database(value) => K3sKey::Refused(ONLY_ETCD),
        _ => k3s_key(name),
    }
}

pub const ONLY_ETCD: &str = "only etcd can be an external datastore. Remove the key to use the built-in store, \
    which several servers replicate";

/// Whether this is the URL of one of kine's databases.
pub fn is_other_database(url: &str) -> bool {
    url.split_once("://").is_some_and(|(scheme, _)| !["http", "https", "unix", "unixs"].contains(&scheme))
}

fn rule(name: &str) -> Option<Rule> {
    RULES.iter().find(|(own, _)| *own == name).map(|(_, rule)| *rule)
}

/// For a key that is no setting of Corten. The switches take true or false.
#[derive(Clone, Copy)]
pub enum Rule {
    Always(&'static str),
    AlwaysSwitch(&'static str),
    /// A switch that cannot be turned off.
    AlwaysOn {
        reason: &'static str,
        advice: &'static str,
    },
    Refused(&'static str),
    RefusedSwitch(&'static str),
    /// With k3s's default, which is accepted.
    RefusedUnless(&'static str, &'static str),
}

use Rule::{Always, AlwaysOn, AlwaysSwitch, Refused, RefusedSwitch, RefusedUnless};

impl Rule {
    pub fn is_switch(self) -> bool {
        matches!(self, AlwaysSwitch(_) | AlwaysOn { .. } | RefusedSwitch(_))
    }
}

/// The keys that are flags of `up`.
const SAME_NAME: &[&str] = &[
    "advertise-address",
    "agent-token",
    "agent-token-file",
    "bind-address",
    "cluster-cidr",
    "cluster-dns",
    "cluster-domain",
    "cluster-init",
    "config",
    "container-runtime-endpoint",
    "data-dir",
    "debug",
    "default-local-storage-path",
    "default-runtime",
    "disable",
    "disable-agent",
    "disable-helm-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "disable-scheduler",
    "etcd-expose-metrics",
    "etcd-s3",
    "etcd-s3-access-key",
    "etcd-s3-bucket",
    "etcd-s3-bucket-lookup-type",
    "etcd-s3-endpoint",
    "etcd-s3-endpoint-ca",
    "etcd-s3-folder",
    "etcd-s3-insecure",
    "etcd-s3-region",
    "etcd-s3-retention",
    "etcd-s3-secret-key",
    "etcd-s3-session-token",
    "etcd-s3-skip-ssl-verify",
    "etcd-s3-timeout",
    "flannel-iface",
    "helm-job-image",
    "image-credential-provider-bin-dir",
    "image-credential-provider-config",
    "kube-apiserver-arg",
    "kube-controller-manager-arg",
    "kube-proxy-arg",
    "kube-scheduler-arg",
    "kubelet-arg",
    "node-external-ip",
    "node-ip",
    "node-label",
    "node-name",
    "node-taint",
    "pause-image",
    "private-registry",
    "protect-kernel-defaults",
    "resolv-conf",
    "secrets-encryption",
    "selinux",
    "server",
    "service-node-port-range",
    "snapshotter",
    "supervisor-metrics",
    "tls-san",
    "token",
    "token-file",
    "v",
    "write-kubeconfig",
    "write-kubeconfig-group",
    "write-kubeconfig-mode",
];

/// The keys that are flags of `up` under another name.
pub const ALIASES: &[(&str, &str)] = &[
    ("datastore-cafile", "etcd-cafile"),
    ("datastore-certfile", "etcd-certfile"),
    ("datastore-endpoint", "etcd-servers"),
    ("datastore-keyfile", "etcd-keyfile"),
    ("etcd-disable-snapshots", "disable-snapshots"),
    ("etcd-snapshot-compress", "snapshot-compress"),
    ("etcd-snapshot-dir", "snapshot-dir"),
    ("etcd-snapshot-retention", "snapshot-retention"),
    ("etcd-snapshot-schedule-cron", "snapshot-schedule"),
    ("flannel-backend", "pod-network"),
    ("https-listen-port", "secure-port"),
    ("kube-controller-arg", "kube-controller-manager-arg"),
    ("service-cidr", "service-cluster-ip-range"),
];

const ONE_PORT: &str = "a server has one port for all clients. Use `secure-port`";
const NO_CLOUD_CONTROLLER: &str = "there is no built-in cloud controller manager. Deploy your cloud's, and set \
    `kubelet-arg: [cloud-provider=external]`";
const NO_SPLIT_ROLES: &str = "every server runs the store and the whole control plane. For a machine that only stores \
    data and votes, use `corten token create --witness`. For a separate etcd, use `etcd-servers`";
const NO_FLANNEL: &str = "the pod network is not Flannel. Choose its mode with `flannel-backend`, or set that to \
    `none` and install Flannel";
const NODE_NAMES: &str = "a Node has only its name and its IPs as addresses. Use `node-name`, `node-ip` and \
    `node-external-ip`";
const VPN: &str = "start Tailscale yourself, and set `flannel-iface: tailscale0`";
const FAILOVER: &str =
    "a worker uses one server at a time, and switches when that one is not ready. Remove the key";

#[rustfmt::skip]
pub const RULES: &[(&str, Rule)] = &[
    ("advertise-port", RefusedUnless("0", "the port that is advertised is `secure-port`. Set that, and forward the same port")),
    ("airgap-extra-registry", Refused("imported images keep their names. Tag them before you save the archive")),
    ("alsologtostderr", AlwaysSwitch("there is one log, which `corten logs` shows")),
    ("apiserver-bind-address", Refused("use `bind-address`")),
    ("apiserver-lb-policy", RefusedUnless("first", FAILOVER)),
    ("apiserver-port", RefusedUnless("0", ONE_PORT)),
    ("cluster-reset", RefusedSwitch("run `corten recover` once instead")),
    ("cluster-reset-restore-path", Refused("run `corten snapshot restore FILE` once instead")),
    ("cluster-secret", Refused("use `token`")),
    ("disable-apiserver", RefusedSwitch(NO_SPLIT_ROLES)),
    ("disable-apiserver-lb", RefusedSwitch(FAILOVER)),
    ("disable-cloud-controller", AlwaysSwitch("there is no built-in cloud controller manager")),
    ("disable-controller-manager", RefusedSwitch(NO_SPLIT_ROLES)),
    ("disable-default-registry-endpoint", RefusedSwitch("the registry itself is always tried after its mirrors. Name the mirror in your images, or block the registry in your firewall")),
    ("disable-etcd", RefusedSwitch(NO_SPLIT_ROLES)),
    ("docker", RefusedSwitch("install cri-dockerd, and set `container-runtime-endpoint: unix:///run/cri-dockerd.sock`")),
    ("egress-selector-mode", Always("the API server reaches kubelets through their tunnels, and pods through the pod network")),
    ("embedded-registry", RefusedSwitch("nodes do not share images. Run a registry, and name it as a mirror in `registries.yaml`")),
    ("enable-pprof", RefusedSwitch("pprof is for Go programs. Use `/metrics`, or `perf`")),
    ("etcd-arg", Refused("the built-in store takes no flags. For an etcd with your own, use `etcd-servers`")),
    ("etcd-s3-config-secret", Refused("put the `etcd-s3-*` keys into the file, where a restore finds them too")),
    ("etcd-s3-proxy", Refused("set the variable `HTTPS_PROXY`")),
    ("etcd-snapshot-name", RefusedUnless("etcd-snapshot", "a snapshot is named after its time, node and cluster. Use `snapshot-dir` or `etcd-s3-folder` to keep some apart")),
    ("etcd-snapshot-reconcile-interval", Always("`corten snapshot ls` reads the directory and the bucket each time")),
    ("etcd-snapshot-restrictions", Refused("only root on a server can take a snapshot. Remove the key")),
    ("flannel-cni-conf", Refused(NO_FLANNEL)),
    ("flannel-conf", Refused(NO_FLANNEL)),
    ("flannel-external-ip", AlwaysSwitch("WireGuard always tries a node's external IP first")),
    ("flannel-ipv6-masq", AlwaysOn {
        reason: "IPv6 traffic that leaves the cluster is always masqueraded",
        advice: "IPv6 is always masqueraded. Remove the key, or set `flannel-backend: none` and install a CNI plugin that routes it",
    }),
    ("helm-controller-arg", Refused("the Helm controller takes no flags. Use `helm-job-image` for the image of its Jobs")),
    ("image-service-endpoint", Refused("the runtime also serves the images. Use `container-runtime-endpoint`")),
    ("kine-tls", AlwaysSwitch("the API server reaches the built-in store inside its process")),
    ("kube-cloud-controller-arg", Refused(NO_CLOUD_CONTROLLER)),
    ("kube-cloud-controller-manager-arg", Refused(NO_CLOUD_CONTROLLER)),
    ("lb-server-port", Always("a worker switches between the servers without a local port")),
    ("log", Refused("the log goes to the journal, or to `logs/corten.log` in the data directory. Read it with `corten logs`")),
    ("no-deploy", Refused("use `disable`")),
    ("no-flannel", RefusedSwitch("use `flannel-backend: none`")),
    ("node-external-dns", Refused(NODE_NAMES)),
    ("node-internal-dns", Refused(NODE_NAMES)),
    ("node-registration-restrictions", Always("a machine cannot join with another node's address")),
    ("nonroot-devices", RefusedSwitch("set `runtime: containerd`, and `device_ownership_from_security_context` in a containerd drop-in")),
    ("prefer-bundled-bin", AlwaysSwitch("`corten check` tests the host's programs, and the tar archive adds missing ones")),
    ("rootless", RefusedSwitch("Corten needs root. To keep root out of a pod, give it `hostUsers: false`")),
    ("secrets-encryption-provider", Always("a new key is for `secretbox`, and an existing one keeps its provider. `encryption-provider-config` takes any other")),
    ("servicelb-blocked-ports", Refused("limit LoadBalancer Services with a ValidatingAdmissionPolicy, or give them addresses of their own with `load-balancer-pool`")),
    ("servicelb-namespace", Always("the load balancer has no pods")),
    ("supervisor-port", RefusedUnless("0", ONE_PORT)),
    ("system-default-registry", Always("the DNS, the Ingress, the load balancer, storage and metrics need no images. `helm-job-image` and, for containerd, `pause-image` take a full name")),
    ("tls-san-security", AlwaysOn {
        reason: "no client can add a name to the certificate",
        advice: "clients cannot add names to the certificate. List them in `tls-san`",
    }),
    ("vmodule", Refused("use `v`, or the variable `CORTEN_LOG`, such as `info,kubelet=debug`")),
    ("vpn-auth", Refused(VPN)),
    ("vpn-auth-file", Refused(VPN)),
    ("with-node-id", RefusedSwitch("give each machine its own `node-name`")),
    ("write-kubeconfig-name", RefusedUnless("default", "the context is named `corten-NODE`. Rename it in your copy with `kubectl config rename-context`")),
];
