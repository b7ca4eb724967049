//! The API server inside `up`: `--kube-apiserver-arg`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use apimachinery::version::Release;
use apiserver::audit::Auditor;
use apiserver::authentication::{self, request_header, token_file};
use apiserver::authorization::{AuthorizerEntry, Mode};
use apiserver::server::tls::HandshakeOptions;
use apiserver::server::{ApiServer, Config};
use etcd::Store;
use pki::identity::Identity;
use process::text::read;
use process::world::World;
use rustls::server::ResolvesServerCert;
use tasks::Tasks;

use super::{Credentials, Flags, egress_of, follow_authentication, options_with, ports, tune};
use crate::api_server;
use crate::component_args::{Component, Preset, last_value, require_absolute};
use crate::flags::parsed::WithParsedFlags;
use crate::flags::warnings::warn;
use crate::reload::{FileReloader, follow};

pub const COMPONENT: Component = Component {
    name: "kube-apiserver",
    managed: &[
        (&["secure-port"], "use --secure-port"),
        (&["advertise-address"], "use --advertise-address"),
        (&["bind-address"], "use --bind-address"),
        (&["service-cluster-ip-range"], "use --service-cluster-ip-range"),
        (&["data-dir"], "use --data-dir"),
        (
            &["etcd-servers", "etcd-*file", "etcd-prefix"],
            "use --etcd-servers, --etcd-cafile, --etcd-certfile, --etcd-keyfile and --etcd-prefix",
        ),
        (&["encryption-provider-config*"], "use --encryption-provider-config, which reloads its file"),
        (
            &["tls-cert-file", "tls-private-key-file", "cert-dir"],
            "Corten issues the serving certificate; add names with --tls-san, or a certificate of your own with \
             tls-sni-cert-key",
        ),
        (
            &[
                "client-ca-file",
                "kubelet-certificate-authority",
                "kubelet-client-*",
                "proxy-client-*",
                "requestheader-*",
                "service-account-key-file",
                "service-account-signing-*",
            ],
            "Corten manages the CAs, certificates and keys in the data directory's pki folder",
        ),
        (
            &["peer-*", "endpoint-reconciler-type", "shutdown-delay-duration"],
            "it is for several API servers, and `corten up` runs one",
        ),
    ],
};

/// What the settings of `up` decide for this component.
#[derive(Clone, Debug)]
pub struct Options {
    /// The emulated version, unless an argument names another.
    pub release: Release,
    /// `--kube-apiserver-arg`.
    pub arguments: Vec<String>,
    pub advertise_address: IpAddr,
    pub secure_port: u16,
    pub cluster_domain: String,
    /// One for each IP family, with a comma between them.
    pub service_cidrs: String,
    pub anonymous_auth: bool,
    pub node_port_range: Option<String>,
}

/// The API server's flags under `up`.
pub struct Arguments {
    flags: Flags,
    /// For `/flagz`.
    shown: BTreeMap<String, String>,
}

/// A built API server, with its TLS settings and auditor.
pub struct Server {
    pub server: Arc<ApiServer>,
    pub certificates: Arc<dyn ResolvesServerCert>,
    pub agreement: HandshakeOptions,
    pub auditor: Option<Arc<Auditor>>,
}

/// Checks `--service-node-port-range`.
pub fn check_node_ports(range: &str) -> Result<()> {
    let checked = ports(range).map(drop).map_err(anyhow::Error::msg);
    checked.context("--service-node-port-range takes FROM-TO, such as 30000-32767")
}

/// The front proxy settings, with which this server names the user to aggregated API servers. They read them
/// from `extension-apiserver-authentication`. `ca` is in PEM.
pub fn front_proxy(ca: &str) -> Result<request_header::Verifier> {
    let names = request_header::Names {
        username: vec!["X-Remote-User".into()],
        uid: vec!["X-Remote-Uid".into()],
        group: vec!["X-Remote-Group".into()],
        extra_prefix: vec!["X-Remote-Extra-".into()],
    };
    let allowed = vec![pki::layout::FRONT_PROXY_CLIENT.common_name.into()];
    request_header::Verifier::new(names, allowed, ca.as_bytes()).context("reading the front proxy CA")
}

/// Upstream's 200 from 800 MiB of memory on, and one for each 4 MiB below that.
fn mutating_seats(memory: u64) -> u64 {
    (memory >> 22).clamp(50, 200)
}

impl Arguments {
    pub fn parse(options: &Options) -> Result<Arguments> {
        let own_issuer = format!("https://kubernetes.default.svc.{}", options.cluster_domain);
        let seats = mutating_seats(linux::sysinfo::memory().map_or(u64::MAX, |memory| memory.total));
        let mut presets = vec![
            Preset::new("advertise-address", options.advertise_address),
            Preset::new("allow-privileged", true),
            Preset::new("emulated-version", options.release),
            // Cluster IPs may not be routable from this process.
            Preset::new("enable-aggregator-routing", true),
            Preset::new("enable-bootstrap-token-auth", true),
            Preset::new("encryption-provider-config-automatic-reload", true),
            Preset::new("max-mutating-requests-inflight", seats),
            Preset::new("max-requests-inflight", 2 * seats),
            // The flag rejects 0, and is only used to build URLs.
            Preset::new("secure-port", options.secure_port.max(1)),
            Preset::new("service-account-issuer", &own_issuer),
            // Required, but not read: the key comes with the credentials.
            Preset::new("service-account-signing-key-file", "pki/sa.key"),
            Preset::new("service-cluster-ip-range", &options.service_cidrs),
        ];
        // The flag must be absent if `--authentication-config` configures anonymous requests.
        if !options.anonymous_auth {
            presets.push(Preset::from_setting("--anonymous-auth", "anonymous-auth", false));
        }
        if let Some(range) = &options.node_port_range {
            presets.push(Preset::from_setting("--service-node-port-range", "service-node-port-range", range));
        }
        let arguments = &options.arguments;
        let WithParsedFlags(mut flags, given) = COMPONENT.parse::<Flags>(&presets, arguments)?;
        flags.common.absent.warn_of_ignored();
        flags.other.warn_of_ignored();
        flags.tls.sni_files().try_for_each(|file| require_absolute("tls-sni-cert-key", file))?;
        if last_value(arguments, "audit-log-path") == Some("-") && process::environment::is_detached() {
            warn("--audit-log-path=- loses the events: with --detach there is no standard output");
        }
        // The tokens of running pods stay valid when the user sets another issuer.
        let issuers = &mut flags.authentication.service_account_issuer;
        if !issuers.contains(&own_issuer) {
            issuers.push(own_issuer);
        }
        let mut shown = given.on_command_line::<Flags>();
        shown.insert("service-account-issuer".to_owned(), format!("[{}]", issuers.join(",")));
        shown.entry("anonymous-auth".to_owned()).or_insert_with(|| "true".to_owned());
        Ok(Arguments { flags, shown })
    }

    /// Reads every file that the flags name, and starts nothing.
    pub fn check(&self) -> Result<()> {
        let flags = &self.flags;
        let mut config = Config::new(authentication::Config::default());
        self.apply(&mut config)?;
        flags.audit.check(&config.egress.control_plane)?;
        flags.authentication.longest_token()?;
        if let Some(file) = &flags.authentication.token_auth_file {
            token_file::Tokens::parse(&read(file)?).context("--token-auth-file")?;
        }
        flags.tls.check()
    }

    /// Builds the server, and reloads the files that the flags name until shutdown. `finish` sets what no
    /// flag covers.
    pub fn build(
        &self,
        credentials: Credentials,
        identity: Arc<Identity>,
        store: Store,
        world: &World,
        tasks: &Tasks,
        finish: impl FnOnce(&mut Config),
    ) -> Result<Server> {
        let flags = &self.flags;
        let options = options_with(flags, flags.advertise_address, credentials)?;
        // Read before the server reads it, so that no change is missed.
        let authentication = flags.authentication.access.files().0.and_then(|file| read(file).ok());
        let mut auditor = None;
        let server = api_server::build_with(options, store, world, |config| {
            self.apply(config)?;
            auditor = flags.audit.start(&config.egress.control_plane, tasks)?;
            config.tasks = Some(tasks.clone());
            config.auditor = auditor.clone();
            finish(config);
            Ok(())
        })?;
        let certificates = flags.tls.certificates(identity)?;
        let named =
            certificates.named().map(|(files, identity)| FileReloader::pair(files.clone(), identity.clone()));
        let watched: Vec<FileReloader> = named.chain(super::watched_authorization(flags, &server)).collect();
        if !watched.is_empty() {
            follow(watched, tasks);
        }
        follow_authentication(flags, authentication, &server, tasks);
        Ok(Server { server, certificates, agreement: flags.tls.agreement()?, auditor })
    }

    fn apply(&self, config: &mut Config) -> Result<()> {
        config.egress = egress_of(&self.flags).context("--egress-selector-config-file")?;
        config.flags = self.shown.clone();
        tune(&self.flags, config)?;
        let has = |mode| {
            config.authorization.iter().any(|one| matches!(one, AuthorizerEntry::Mode(it) if *it == mode))
        };
        if !(has(Mode::AlwaysAllow) || has(Mode::Node) && has(Mode::Rbac)) {
            bail!(
                "the authorizers must include Node and RBAC: the kubelet and the controllers depend on them"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api_server::{Kubelets, TokenKeys};
    use crate::component_args::tests::{assert_no_flag_is_ignored, words};

    fn options() -> Options {
        Options {
            release: Release::BINARY,
            arguments: Vec::new(),
            advertise_address: [192, 0, 2, 1].into(),
            secure_port: 6443,
            cluster_domain: "cluster.local".into(),
            service_cidrs: "10.96.0.0/16".into(),
            anonymous_auth: true,
            node_port_range: None,
        }
    }

    fn arguments(all: Vec<String>) -> Result<Arguments> {
        let mut options = options();
        options.arguments = all;
        let arguments = Arguments::parse(&options)?;
        arguments.check().map(|()| arguments)
    }

    fn describe_config(c: &Config) -> String {
        let limits =
            (c.max_in_flight, c.fair, c.goaway_chance, c.sends_retry_after, c.node_ports, c.kubelet_port);
        let times = [c.event_ttl, c.request_timeout, c.min_watch, c.watch_grace, c.compaction, c.livez_grace];
        let rest =
            (&c.served, &c.gates, &c.coordinator, &c.jwks_uri, &c.headers, &c.egress, c.allow_privileged);
        let others = (c.aggregator.to_endpoints, c.aggregator.forwards_redirects, c.publish_endpoints);
        format!("{limits:?} {times:?} {rest:?} {others:?}")
    }

    fn describe(all: Vec<String>) -> Result<String> {
        let arguments = arguments(all)?;
        let flags = &arguments.flags;
        let mut config = Config::new(authentication::Config::default());
        arguments.apply(&mut config)?;
        let credentials = Credentials {
            client_authority: None,
            request_header: None,
            token_keys: TokenKeys::Own { signing: String::new(), verifying: Vec::new() },
            kubelets: Kubelets { authority: None, identity: None },
        };
        let o = options_with(flags, None, credentials)?;
        let tokens = (o.issuers, o.audiences, o.service_account_lookup, o.longest_token, o.extend_tokens);
        let rest = (o.token_file, o.bootstrap_tokens, o.kubelet_address_types, flags.tls.agreement()?);
        Ok(format!("{} {tokens:?} {rest:?}", describe_config(&config)))
    }

    #[test]
    fn without_arguments_the_defaults_are_the_servers() {
        let [mut config, mut expect] = [(); 2].map(|()| Config::new(authentication::Config::default()));
        arguments(Vec::new()).unwrap().apply(&mut config).unwrap();
        expect.aggregator.to_endpoints = true;
        assert_eq!(describe_config(&config), describe_config(&expect));
        assert!(config.authentication.anonymous && config.admission.has("NodeRestriction"));
        assert_eq!(config.flags["service-account-issuer"], "[https://kubernetes.default.svc.cluster.local]");
    }

    /// The authentication, authorization, admission and audit flags are passed whole to the standalone
    /// program's code, which has its own tests and builds values that cannot be printed. Here they count as
    /// applied if they reach that code.
    #[test]
    fn no_flag_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            std::fs::write(directory.path().join(name), text).unwrap();
            directory.path().join(name).display().to_string()
        };
        let own = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
        let sni = [file("crt", &own.cert.pem()), file("key", &own.signing_key.serialize_pem())].join(",");
        let egress = "apiVersion: apiserver.k8s.io/v1beta1\nkind: EgressSelectorConfiguration\negressSelections:\n\
            - {name: cluster, connection: {proxyProtocol: HTTPConnect, transport: {uds: {udsName: /none}}}}\n";
        let mut samples = words(
            "runtime-config=api/alpha=true feature-gates=HPAScaleToZero=false tls-min-version=VersionTLS13 \
             emulated-version=1.36 min-compatibility-version=1.35 \
             tls-cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 strict-transport-security-directives=max-age=7 \
             coordinated-leadership-renew-deadline=9s coordinated-leadership-retry-period=1s \
             cors-allowed-origins=//a.test$ \
             kubelet-preferred-address-types=Hostname audit-log-mode=batch audit-webhook-mode=blocking \
             audit-log-format=json audit-log-version=audit.k8s.io/v1 audit-webhook-version=audit.k8s.io/v1 \
             enable-admission-plugins=AlwaysPullImages disable-admission-plugins=Priority",
        );
        samples.push(format!("tls-sni-cert-key={sni}"));
        samples.push(format!("token-auth-file={}", file("tokens", "secret,user,1\n")));
        samples.push(format!("egress-selector-config-file={}", file("egress", egress)));
        let delegated =
            ["audit-", "oidc-", "auth", "anonymous-", "admission-", "-admission-", "-toleration-"];
        let is_delegated = |name: &str| {
            let fits = |part: &&str| name.starts_with(part) || part.starts_with('-') && name.contains(part);
            delegated.iter().any(fits)
        };
        let paths = "audit-policy-file audit-log-path audit-webhook-config-file oidc-ca-file authentication-config \
            authorization-config authorization-policy-file authorization-webhook-config-file \
            authentication-token-webhook-config-file admission-control-config-file";
        samples.extend(words(paths).iter().map(|name| format!("{name}=/none")));
        let samples: Vec<&str> = samples.iter().map(String::as_str).collect();
        assert_no_flag_is_ignored::<Flags>(&COMPONENT, &samples, |all| {
            let mut options = options();
            options.arguments = all.clone();
            let flags = Arguments::parse(&options)?.flags;
            let sni = flags.tls.sni_files().count();
            let handed =
                format!("{:?} {:?} {:?} {sni}", flags.authentication.access, flags.admission, flags.audit);
            let rest = all.iter().filter(|argument| !is_delegated(argument)).cloned().collect();
            // These take one value only, which is the default.
            let fixed = ["audit-log-format", "audit-log-version", "audit-webhook-version"];
            let fixed = fixed.map(|name| last_value(&all, name));
            Ok(format!("{} {handed} {fixed:?}", describe(rest)?))
        });
    }

    #[test]
    fn what_would_break_the_cluster_is_refused() {
        for (line, expect) in [
            ("authorization-mode=RBAC", "must include Node and RBAC"),
            ("audit-policy-file=/none/policy.yaml", "reading /none/policy.yaml"),
            ("authentication-config=/none/a.yaml", "reading /none/a.yaml"),
            ("admission-control-config-file=/none/a.yaml", "reading /none/a.yaml"),
            ("tls-sni-cert-key=a.crt,a.key", "give an absolute path"),
            ("tls-sni-cert-key=/none/a.crt,/none/a.key", "reading /none/a.crt"),
            ("tls-min-version=1.3", "unknown tls version"),
            ("service-account-max-token-expiration=1m", "1 hour"),
            ("etcd-cafile=/ca.crt", "use --etcd-servers"),
            ("profiling", "profiling is not"),
        ] {
            let error = format!("{:#}", arguments(words(line)).err().unwrap());
            assert!(error.contains(expect), "{line}: {error}");
        }
    }

    #[test]
    fn another_issuer_signs_and_the_first_stays_trusted() {
        let flags = arguments(words("service-account-issuer=https://a.test")).unwrap().flags;
        let both = ["https://a.test", "https://kubernetes.default.svc.cluster.local"];
        assert_eq!(flags.authentication.service_account_issuer, both);
        assert_eq!(flags.authentication.audiences(), both);
    }
}
