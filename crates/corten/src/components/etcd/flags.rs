//! The table of etcd's settings, and what each does in Corten. Flags, environment variables and the
//! configuration file share these names.

use Effect::{Idle, Off, Works};
use Kind::{Duration, Number, Switch, Text};

pub struct Flag {
    pub name: &'static str,
    pub kind: Kind,
    /// The default, in flag syntax.
    pub default: &'static str,
    pub effect: Effect,
    pub about: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    Number,
    /// In a configuration file, a plain number means nanoseconds.
    Duration,
    Switch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Works,
    /// Accepted and ignored: Corten has nothing that it would tune.
    Idle,
    /// Enables an unsupported feature: only the default is accepted.
    Off,
}

const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    effect: Effect,
    about: &'static str,
) -> Flag {
    Flag { name, kind, default, effect, about }
}

pub static FLAGS: &[Flag] = &[
    // The member.
    flag("name", Text, "default", Works, "the member's name"),
    flag("data-dir", Text, "", Works, "the data directory [default: NAME.etcd]"),
    flag("wal-dir", Text, "", Off, "a separate directory for the WAL"),
    flag("snapshot-count", Number, "10000", Idle, "snapshots are triggered by the size of the log"),
    flag("max-snapshots", Number, "5", Idle, "old snapshots are removed at once"),
    flag("max-wals", Number, "5", Idle, "old logs are removed at once"),
    flag("unsafe-no-fsync", Switch, "false", Off, "skip fsync"),
    // Clients.
    flag("listen-client-urls", Text, "http://localhost:2379", Works, "the URLs to listen on for clients"),
    flag("advertise-client-urls", Text, "http://localhost:2379", Works, "the client URLs to advertise"),
    flag("listen-client-http-urls", Text, "", Off, "separate URLs for HTTP clients"),
    flag("listen-metrics-urls", Text, "", Works, "additional URLs that serve only /metrics and /health"),
    flag("max-txn-ops", Number, "128", Works, "the maximum number of operations in a transaction"),
    flag("max-request-bytes", Number, "1572864", Works, "the maximum size of a request, in bytes"),
    flag(
        "max-concurrent-streams",
        Number,
        "4294967295",
        Works,
        "the maximum number of concurrent streams per connection",
    ),
    flag("grpc-keepalive-min-time", Duration, "5s", Idle, "client pings are not rate-limited"),
    flag(
        "grpc-keepalive-interval",
        Duration,
        "2h",
        Works,
        "how often idle clients are pinged; 0 disables pings",
    ),
    flag(
        "grpc-keepalive-timeout",
        Duration,
        "20s",
        Works,
        "how long to wait for the reply to a ping; 0 disables pings",
    ),
    flag(
        "watch-progress-notify-interval",
        Duration,
        "10m",
        Works,
        "how often idle watches get a progress notification",
    ),
    flag(
        "experimental-watch-progress-notify-interval",
        Duration,
        "10m",
        Works,
        "the older name of --watch-progress-notify-interval",
    ),
    flag("cors", Text, "", Works, "the origins that CORS allows on the JSON gateway; * allows all"),
    flag("host-whitelist", Text, "*", Off, "the host names accepted in HTTP requests"),
    flag("enable-grpc-gateway", Switch, "true", Works, "serve the JSON gateway"),
    flag("socket-reuse-port", Switch, "false", Off, "share the port with other processes"),
    flag("socket-reuse-address", Switch, "false", Idle, "SO_REUSEADDR is always set"),
    // The store.
    flag(
        "quota-backend-bytes",
        Number,
        "0",
        Works,
        "the store's size limit in bytes; 0 means 2 GiB, and a negative value no limit",
    ),
    flag("auto-compaction-mode", Text, "periodic", Works, "the auto-compaction mode: periodic or revision"),
    flag(
        "auto-compaction-retention",
        Text,
        "0",
        Works,
        "how much history auto-compaction keeps; 0 disables it",
    ),
    flag("backend-bbolt-freelist-type", Text, "map", Idle, "there is no bbolt"),
    flag("backend-batch-interval", Duration, "0s", Idle, "pending writes are always committed together"),
    flag("backend-batch-limit", Number, "0", Idle, "pending writes are always committed together"),
    flag("compaction-batch-limit", Number, "1000", Idle, "compaction does not block requests"),
    flag("compaction-sleep-interval", Duration, "10ms", Idle, "compaction does not block requests"),
    flag("experimental-compaction-batch-limit", Number, "1000", Idle, "compaction does not block requests"),
    flag(
        "experimental-compaction-sleep-interval",
        Duration,
        "10ms",
        Idle,
        "compaction does not block requests",
    ),
    flag("bootstrap-defrag-threshold-megabytes", Number, "0", Idle, "there is nothing to defragment"),
    flag(
        "experimental-bootstrap-defrag-threshold-megabytes",
        Number,
        "0",
        Idle,
        "there is nothing to defragment",
    ),
    flag("memory-mlock", Switch, "false", Off, "lock all memory to prevent swapping"),
    flag("experimental-memory-mlock", Switch, "false", Off, "lock all memory to prevent swapping"),
    // Client TLS.
    flag("cert-file", Text, "", Works, "the serving certificate for clients"),
    flag("key-file", Text, "", Works, "the private key of --cert-file"),
    flag(
        "client-cert-auth",
        Switch,
        "false",
        Works,
        "require a client certificate, whose common name is the user",
    ),
    flag("trusted-ca-file", Text, "", Works, "the CA of client certificates"),
    flag("client-crl-file", Text, "", Works, "the revocation list for client certificates, in DER or PEM"),
    flag("client-cert-allowed-hostname", Text, "", Off, "the host names that client certificates must have"),
    flag("client-cert-file", Text, "", Idle, "the member makes no client connections"),
    flag("client-key-file", Text, "", Idle, "the member makes no client connections"),
    flag(
        "auto-tls",
        Switch,
        "false",
        Works,
        "generate a self-signed serving certificate in the data directory",
    ),
    flag(
        "self-signed-cert-validity",
        Number,
        "1",
        Works,
        "the validity of self-signed certificates, in years",
    ),
    flag("cipher-suites", Text, "", Works, "the permitted TLS 1.2 cipher suites"),
    flag("tls-min-version", Text, "TLS1.2", Works, "the minimum TLS version: TLS1.2 or TLS1.3"),
    flag("tls-max-version", Text, "", Works, "the maximum TLS version: TLS1.2 or TLS1.3"),
    // Authentication.
    flag("auth-token", Text, "simple", Works, "the type of auth tokens: simple, or jwt with its options"),
    flag(
        "auth-token-ttl",
        Number,
        "300",
        Works,
        "the time in seconds after which an unused simple token expires",
    ),
    flag(
        "bcrypt-cost",
        Number,
        "10",
        Works,
        "the bcrypt cost of password hashes; each step doubles the work",
    ),
    // The cluster.
    flag("listen-peer-urls", Text, "http://localhost:2380", Works, "the URLs to listen on for peers"),
    flag("initial-advertise-peer-urls", Text, "http://localhost:2380", Works, "the peer URLs to advertise"),
    flag("initial-cluster", Text, "", Works, "the members of the initial cluster, as NAME=URL,..."),
    flag("initial-cluster-state", Text, "new", Works, "new to bootstrap a cluster, or existing to join one"),
    flag(
        "initial-cluster-token",
        Text,
        "etcd-cluster",
        Works,
        "a token that makes the IDs of a new cluster unique",
    ),
    flag(
        "heartbeat-interval",
        Number,
        "100",
        Works,
        "the interval between the leader's heartbeats, in milliseconds",
    ),
    flag(
        "election-timeout",
        Number,
        "1000",
        Works,
        "the time without a heartbeat before an election, in milliseconds",
    ),
    flag("initial-election-tick-advance", Switch, "true", Idle, "a single member becomes leader at once"),
    flag("pre-vote", Switch, "true", Idle, "pre-vote is always on"),
    flag("strict-reconfig-check", Switch, "true", Works, "reject membership changes that could lose quorum"),
    flag("max-learners", Number, "1", Works, "the maximum number of learners"),
    flag("force-new-cluster", Switch, "false", Off, "force a new single-member cluster"),
    flag("snapshot-catchup-entries", Number, "5000", Idle, "Corten's Raft has no such setting"),
    flag("experimental-snapshot-catchup-entries", Number, "5000", Idle, "Corten's Raft has no such setting"),
    flag("raft-read-timeout", Duration, "5s", Idle, "Corten's Raft has no such setting"),
    flag("raft-write-timeout", Duration, "5s", Idle, "Corten's Raft has no such setting"),
    flag("peer-cert-file", Text, "", Works, "the certificate for peer connections"),
    flag("peer-key-file", Text, "", Works, "the private key of --peer-cert-file"),
    flag(
        "peer-client-cert-file",
        Text,
        "",
        Works,
        "a separate client certificate for outgoing peer connections",
    ),
    flag("peer-client-key-file", Text, "", Works, "the private key of --peer-client-cert-file"),
    flag("peer-client-cert-auth", Switch, "false", Works, "require a client certificate from peers"),
    flag("peer-trusted-ca-file", Text, "", Works, "the CA of peer certificates"),
    flag(
        "peer-auto-tls",
        Switch,
        "false",
        Works,
        "generate self-signed peer certificates, which are not verified",
    ),
    flag("peer-crl-file", Text, "", Works, "the revocation list for peer certificates"),
    flag("peer-cert-allowed-cn", Text, "", Off, "the common name that peer certificates must have"),
    flag("peer-cert-allowed-hostname", Text, "", Off, "the host name that peer certificates must have"),
    flag(
        "peer-skip-client-san-verification",
        Switch,
        "false",
        Works,
        "do not check a peer's address against the SANs of its certificate",
    ),
    flag(
        "experimental-peer-skip-client-san-verification",
        Switch,
        "false",
        Works,
        "the older name of --peer-skip-client-san-verification",
    ),
    flag(
        "experimental-enable-lease-checkpoint",
        Switch,
        "false",
        Idle,
        "a new leader resets the TTL of all leases",
    ),
    flag(
        "experimental-enable-lease-checkpoint-persist",
        Switch,
        "false",
        Idle,
        "a new leader resets the TTL of all leases",
    ),
    flag("experimental-initial-corrupt-check", Switch, "false", Idle, "checksums are always checked"),
    flag("corrupt-check-time", Duration, "0s", Idle, "checksums are always checked"),
    flag("experimental-corrupt-check-time", Duration, "0s", Idle, "checksums are always checked"),
    flag("experimental-compact-hash-check-enabled", Switch, "false", Idle, "checksums are always checked"),
    flag("compact-hash-check-time", Duration, "1m", Idle, "checksums are always checked"),
    flag("experimental-compact-hash-check-time", Duration, "1m", Idle, "checksums are always checked"),
    flag("downgrade-check-time", Duration, "5s", Idle, "there are no downgrades"),
    flag("experimental-downgrade-check-time", Duration, "5s", Idle, "there are no downgrades"),
    flag("feature-gates", Text, "", Idle, "no feature depends on etcd's feature gates"),
    flag("discovery", Text, "", Off, "discovery through another etcd cluster"),
    flag("discovery-endpoints", Text, "", Off, "discovery through another etcd cluster"),
    flag("discovery-token", Text, "", Off, "discovery through another etcd cluster"),
    flag("discovery-srv", Text, "", Off, "discovery through DNS SRV records"),
    flag("discovery-srv-name", Text, "", Off, "discovery through DNS SRV records"),
    // Logs and metrics.
    flag("log-level", Text, "info", Works, "the log level: debug, info, warn or error"),
    flag("log-format", Text, "json", Idle, "logs are lines of text"),
    flag("log-outputs", Text, "default", Idle, "logs go to standard error"),
    flag("logger", Text, "zap", Idle, "logs are lines of text"),
    flag("enable-log-rotation", Switch, "false", Off, "log rotation"),
    flag("log-rotation-config-json", Text, "", Idle, "logs go to standard error"),
    flag("metrics", Text, "basic", Idle, "there is one set of metrics"),
    flag("enable-pprof", Switch, "false", Off, "Go's pprof endpoints"),
    flag("enable-distributed-tracing", Switch, "false", Off, "distributed tracing"),
    flag("experimental-enable-distributed-tracing", Switch, "false", Off, "distributed tracing"),
    flag("warning-apply-duration", Duration, "100ms", Idle, "slow requests show in the metrics"),
    flag("experimental-warning-apply-duration", Duration, "100ms", Idle, "slow requests show in the metrics"),
    flag("warning-unary-request-duration", Duration, "300ms", Idle, "slow requests show in the metrics"),
    flag(
        "experimental-warning-unary-request-duration",
        Duration,
        "300ms",
        Idle,
        "slow requests show in the metrics",
    ),
    flag("experimental-txn-mode-write-with-shared-buffer", Switch, "true", Idle, "there is no such buffer"),
    flag(
        "experimental-stop-grpc-service-on-defrag",
        Switch,
        "false",
        Idle,
        "defragmentation does not block requests",
    ),
    flag("enable-v2", Switch, "false", Works, "also serve the v2 API, which has a separate key space"),
    flag("v2-deprecation", Text, "", Idle, "there is no legacy v2 data to phase out"),
];

pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}
