//! The names that etcd's flags, environment variables and configuration file share, and what each does here.

use Effect::{Idle, Off, Works};
use Kind::{Duration, Number, Switch, Text};

pub struct Flag {
    pub name: &'static str,
    pub kind: Kind,
    /// As it would be written.
    pub default: &'static str,
    pub effect: Effect,
    pub about: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    Number,
    /// In a configuration file a number is nanoseconds.
    Duration,
    Switch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Works,
    /// What it sets is not there, so whatever is given, all is as asked.
    Idle,
    /// What it would switch on is not built: only the default is accepted.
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
    flag("wal-dir", Text, "", Off, "a directory for the log alone"),
    flag("snapshot-count", Number, "10000", Idle, "snapshots are written when the log has grown"),
    flag("max-snapshots", Number, "5", Idle, "old snapshots are removed at once"),
    flag("max-wals", Number, "5", Idle, "old logs are removed at once"),
    flag("unsafe-no-fsync", Switch, "false", Off, "do not wait for the disk"),
    // Clients.
    flag("listen-client-urls", Text, "http://localhost:2379", Works, "where clients are served"),
    flag("advertise-client-urls", Text, "http://localhost:2379", Works, "where clients are sent"),
    flag("listen-client-http-urls", Text, "", Off, "a port of their own for HTTP clients"),
    flag(
        "listen-metrics-urls",
        Text,
        "",
        Works,
        "where /metrics and /health are served besides, and no keys",
    ),
    flag("max-txn-ops", Number, "128", Works, "operations in a transaction"),
    flag("max-request-bytes", Number, "1572864", Works, "the longest request"),
    flag("max-concurrent-streams", Number, "4294967295", Works, "calls at one time on a connection"),
    flag("grpc-keepalive-min-time", Duration, "5s", Idle, "clients may ask as often as they like"),
    flag("grpc-keepalive-interval", Duration, "2h", Works, "how often silent clients are asked; 0 is never"),
    flag(
        "grpc-keepalive-timeout",
        Duration,
        "20s",
        Works,
        "how long their answer may take; 0: none is asked",
    ),
    flag(
        "watch-progress-notify-interval",
        Duration,
        "10m",
        Works,
        "how often silent watches hear where they stand",
    ),
    flag(
        "experimental-watch-progress-notify-interval",
        Duration,
        "10m",
        Works,
        "the same under its old name",
    ),
    flag("cors", Text, "", Works, "web pages that may use the JSON gateway, by their origins; * is all"),
    flag("host-whitelist", Text, "*", Off, "host names by which the server may be called"),
    flag("enable-grpc-gateway", Switch, "true", Works, "answer calls with JSON over HTTP"),
    flag("socket-reuse-port", Switch, "false", Off, "share the port with other processes"),
    flag("socket-reuse-address", Switch, "false", Idle, "addresses can always be used again"),
    // The store.
    flag("quota-backend-bytes", Number, "0", Works, "what the store may hold; 0 is 2 GiB, below is no limit"),
    flag("auto-compaction-mode", Text, "periodic", Works, "periodic or revision"),
    flag("auto-compaction-retention", Text, "0", Works, "how much of the past is kept; 0 is all of it"),
    flag("backend-bbolt-freelist-type", Text, "map", Idle, "there is no bbolt"),
    flag("backend-batch-interval", Duration, "0s", Idle, "what waits is written together"),
    flag("backend-batch-limit", Number, "0", Idle, "what waits is written together"),
    flag("compaction-batch-limit", Number, "1000", Idle, "compaction stops nobody"),
    flag("compaction-sleep-interval", Duration, "10ms", Idle, "compaction stops nobody"),
    flag("experimental-compaction-batch-limit", Number, "1000", Idle, "compaction stops nobody"),
    flag("experimental-compaction-sleep-interval", Duration, "10ms", Idle, "compaction stops nobody"),
    flag("bootstrap-defrag-threshold-megabytes", Number, "0", Idle, "there is nothing to defragment"),
    flag(
        "experimental-bootstrap-defrag-threshold-megabytes",
        Number,
        "0",
        Idle,
        "there is nothing to defragment",
    ),
    flag("memory-mlock", Switch, "false", Off, "keep all memory from being swapped"),
    flag("experimental-memory-mlock", Switch, "false", Off, "keep all memory from being swapped"),
    // TLS towards clients.
    flag("cert-file", Text, "", Works, "the server's certificate"),
    flag("key-file", Text, "", Works, "its key"),
    flag(
        "client-cert-auth",
        Switch,
        "false",
        Works,
        "clients must show a certificate; its common name is a user",
    ),
    flag("trusted-ca-file", Text, "", Works, "who signs clients' certificates"),
    flag("client-crl-file", Text, "", Works, "certificates that have been revoked, in DER or PEM"),
    flag("client-cert-allowed-hostname", Text, "", Off, "names that clients' certificates must have"),
    flag("client-cert-file", Text, "", Idle, "this member is nobody's client"),
    flag("client-key-file", Text, "", Idle, "this member is nobody's client"),
    flag("auto-tls", Switch, "false", Works, "make the server's certificate, below the data directory"),
    flag("self-signed-cert-validity", Number, "1", Works, "years that certificates made here live"),
    flag("cipher-suites", Text, "", Works, "those of TLS 1.2 that may be used"),
    flag("tls-min-version", Text, "TLS1.2", Works, "TLS1.2 or TLS1.3"),
    flag("tls-max-version", Text, "", Works, "TLS1.2 or TLS1.3"),
    // Users.
    flag("auth-token", Text, "simple", Works, "simple, or jwt with its options"),
    flag("auth-token-ttl", Number, "300", Works, "seconds that an unused simple token lives"),
    flag("bcrypt-cost", Number, "10", Works, "how hard passwords are to guess; one more doubles it"),
    // The cluster.
    flag("listen-peer-urls", Text, "http://localhost:2380", Works, "where other members are served"),
    flag("initial-advertise-peer-urls", Text, "http://localhost:2380", Works, "where other members are sent"),
    flag("initial-cluster", Text, "", Works, "the members, name=url"),
    flag("initial-cluster-state", Text, "new", Works, "new or existing"),
    flag("initial-cluster-token", Text, "etcd-cluster", Works, "tells clusters apart"),
    flag("heartbeat-interval", Number, "100", Works, "milliseconds between two words of the leader"),
    flag("election-timeout", Number, "1000", Works, "milliseconds without one before an election"),
    flag("initial-election-tick-advance", Switch, "true", Idle, "a lone member leads at once"),
    flag("pre-vote", Switch, "true", Idle, "members ask before they want votes"),
    flag(
        "strict-reconfig-check",
        Switch,
        "true",
        Works,
        "refuse changes of members that could cost the majority",
    ),
    flag("max-learners", Number, "1", Works, "how many members may wait for their vote"),
    flag("force-new-cluster", Switch, "false", Off, "go on alone"),
    flag("snapshot-catchup-entries", Number, "5000", Idle, "there is one member"),
    flag("experimental-snapshot-catchup-entries", Number, "5000", Idle, "there is one member"),
    flag("raft-read-timeout", Duration, "5s", Idle, "there is one member"),
    flag("raft-write-timeout", Duration, "5s", Idle, "there is one member"),
    flag("peer-cert-file", Text, "", Works, "the certificate for other members"),
    flag("peer-key-file", Text, "", Works, "its key"),
    flag("peer-client-cert-file", Text, "", Works, "another certificate towards other members"),
    flag("peer-client-key-file", Text, "", Works, "its key"),
    flag("peer-client-cert-auth", Switch, "false", Works, "other members must show a certificate"),
    flag("peer-trusted-ca-file", Text, "", Works, "who signs members' certificates"),
    flag("peer-auto-tls", Switch, "false", Works, "make certificates between members, which are not checked"),
    flag("peer-crl-file", Text, "", Works, "members' certificates that count no more"),
    flag("peer-cert-allowed-cn", Text, "", Off, "only this name in members' certificates"),
    flag("peer-cert-allowed-hostname", Text, "", Off, "only this host in members' certificates"),
    flag(
        "peer-skip-client-san-verification",
        Switch,
        "false",
        Works,
        "members need not come from where their certificates say",
    ),
    flag(
        "experimental-peer-skip-client-san-verification",
        Switch,
        "false",
        Works,
        "the older name of --peer-skip-client-san-verification",
    ),
    flag("experimental-enable-lease-checkpoint", Switch, "false", Idle, "leases start anew with a leader"),
    flag(
        "experimental-enable-lease-checkpoint-persist",
        Switch,
        "false",
        Idle,
        "leases start anew with a leader",
    ),
    flag("experimental-initial-corrupt-check", Switch, "false", Idle, "checksums are always checked"),
    flag("corrupt-check-time", Duration, "0s", Idle, "checksums are always checked"),
    flag("experimental-corrupt-check-time", Duration, "0s", Idle, "checksums are always checked"),
    flag("experimental-compact-hash-check-enabled", Switch, "false", Idle, "checksums are always checked"),
    flag("compact-hash-check-time", Duration, "1m", Idle, "checksums are always checked"),
    flag("experimental-compact-hash-check-time", Duration, "1m", Idle, "checksums are always checked"),
    flag("downgrade-check-time", Duration, "5s", Idle, "there are no downgrades"),
    flag("experimental-downgrade-check-time", Duration, "5s", Idle, "there are no downgrades"),
    flag("feature-gates", Text, "", Idle, "nothing here waits behind a gate of etcd's"),
    flag("discovery", Text, "", Off, "find members through another cluster"),
    flag("discovery-endpoints", Text, "", Off, "find members through another cluster"),
    flag("discovery-token", Text, "", Off, "find members through another cluster"),
    flag("discovery-srv", Text, "", Off, "find members through DNS"),
    flag("discovery-srv-name", Text, "", Off, "find members through DNS"),
    // Logs and metrics.
    flag("log-level", Text, "info", Works, "debug, info, warn or error"),
    flag("log-format", Text, "json", Idle, "logs are lines of text"),
    flag("log-outputs", Text, "default", Idle, "logs go to standard error"),
    flag("logger", Text, "zap", Idle, "logs are lines of text"),
    flag("enable-log-rotation", Switch, "false", Off, "begin new log files"),
    flag("log-rotation-config-json", Text, "", Idle, "logs go to standard error"),
    flag("metrics", Text, "basic", Idle, "there is one set of metrics"),
    flag("enable-pprof", Switch, "false", Off, "Go's profiles"),
    flag("enable-distributed-tracing", Switch, "false", Off, "send traces"),
    flag("experimental-enable-distributed-tracing", Switch, "false", Off, "send traces"),
    flag("warning-apply-duration", Duration, "100ms", Idle, "see the metrics"),
    flag("experimental-warning-apply-duration", Duration, "100ms", Idle, "see the metrics"),
    flag("warning-unary-request-duration", Duration, "300ms", Idle, "see the metrics"),
    flag("experimental-warning-unary-request-duration", Duration, "300ms", Idle, "see the metrics"),
    flag("experimental-txn-mode-write-with-shared-buffer", Switch, "true", Idle, "there is no such buffer"),
    flag("experimental-stop-grpc-service-on-defrag", Switch, "false", Idle, "defragmenting stops nobody"),
    flag("enable-v2", Switch, "false", Works, "answer the v2 API too, whose keys are others"),
    flag("v2-deprecation", Text, "", Idle, "there is nothing old"),
];

pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}
