//! etcdctl's command tree, with upstream's names, flags and help texts.

use futures::future::LocalBoxFuture;

use super::flags::{Flag, Kind};
use super::{
    Call, Exit, auth, check, completion, endpoint, kv, lease, lock, maintenance, member, mirror, txn, watch,
};

pub(super) type Run = for<'a> fn(&'a Call) -> LocalBoxFuture<'a, Result<(), Exit>>;

pub(super) struct Command {
    pub name: &'static str,
    /// What follows the name in the usage line.
    pub arguments: &'static str,
    pub about: &'static str,
    pub flags: &'static [Flag],
    /// Flags that subcommands inherit.
    pub shared: &'static [Flag],
    pub commands: &'static [Command],
    pub run: Option<Run>,
}

const fn command(
    name: &'static str,
    arguments: &'static str,
    about: &'static str,
    flags: &'static [Flag],
    run: Run,
) -> Command {
    Command { name, arguments, about, flags, shared: &[], commands: &[], run: Some(run) }
}

const fn group(name: &'static str, about: &'static str, commands: &'static [Command]) -> Command {
    let arguments = "<subcommand>";
    Command { name, arguments, about, flags: &[], shared: &[], commands, run: None }
}

const fn flag(name: &'static str, kind: Kind, default: &'static str, usage: &'static str) -> Flag {
    Flag::new(name, kind, default, usage)
}

const fn switch(name: &'static str, usage: &'static str) -> Flag {
    Flag::new(name, Kind::Bool, "false", usage)
}

const fn text(name: &'static str, usage: &'static str) -> Flag {
    Flag::new(name, Kind::Text, "", usage)
}

const fn int(name: &'static str, usage: &'static str) -> Flag {
    Flag::new(name, Kind::Int, "0", usage)
}

/// Wraps a command's function in the type that the tree stores.
macro_rules! run {
    ($function:path) => {
        |call| Box::pin($function(call))
    };
}

pub(super) static ROOT: Command = Command {
    name: "etcdctl",
    arguments: "",
    about: "A simple command line client for etcd3.",
    flags: &[],
    shared: GLOBAL,
    commands: COMMANDS,
    run: None,
};

const GLOBAL: &[Flag] = &[
    text("cacert", "verify certificates of TLS-enabled secure servers using this CA bundle"),
    text("cert", "identify secure client using this TLS certificate file"),
    flag(
        "command-timeout",
        Kind::Duration,
        "5s",
        "timeout for short running command (excluding dial timeout)",
    ),
    switch("debug", "enable client-side debug logging"),
    flag("dial-timeout", Kind::Duration, "2s", "dial timeout for client connections"),
    text("discovery-srv", "domain name to query for SRV records describing cluster endpoints").short('d'),
    text("discovery-srv-name", "service name to query when using DNS discovery"),
    flag("endpoints", Kind::List, "127.0.0.1:2379", "gRPC endpoints"),
    switch("hex", "print byte strings as hex encoded strings"),
    flag(
        "insecure-discovery",
        Kind::Bool,
        "true",
        "accept insecure SRV records describing cluster endpoints",
    ),
    switch(
        "insecure-skip-tls-verify",
        "skip server certificate verification (CAUTION: this option should be enabled only for testing purposes)",
    ),
    flag("insecure-transport", Kind::Bool, "true", "disable transport security for client connections"),
    flag("keepalive-time", Kind::Duration, "2s", "keepalive time for client connections"),
    flag("keepalive-timeout", Kind::Duration, "6s", "keepalive timeout for client connections"),
    text("key", "identify secure client using this TLS key file"),
    int("max-recv-bytes", "client-side response receive limit in bytes (0: none)"),
    int("max-request-bytes", "client-side request send limit in bytes (0: none)"),
    text(
        "password",
        "password for authentication (if this option is used, --user option shouldn't include password)",
    ),
    text("user", "username[:password] for authentication (prompt if password is not supplied)"),
    flag("write-out", Kind::Text, "simple", "set the output format (fields, json, protobuf, simple, table)")
        .short('w'),
];

const CLUSTER: &[Flag] = &[switch("cluster", "use all endpoints from the cluster member list")];

const GET: Command = command(
    "get",
    "[options] <key> [range_end]",
    "Gets the key or a range of keys",
    &[
        flag("consistency", Kind::Text, "l", "Linearizable(l) or Serializable(s)"),
        switch("count-only", "Get only the count"),
        switch("from-key", "Get keys that are greater than or equal to the given key using byte compare"),
        switch("keys-only", "Get only the keys"),
        int("limit", "Maximum number of results"),
        int("max-create-rev", "Maximum create revision"),
        int("max-mod-rev", "Maximum modification revision"),
        int("min-create-rev", "Minimum create revision"),
        int("min-mod-rev", "Minimum modification revision"),
        text("order", "Order of results; ASCEND or DESCEND (ASCEND by default)"),
        switch("prefix", "Get keys with matching prefix"),
        switch("print-value-only", "Only write values when using the \"simple\" output format"),
        int("rev", "Specify the kv revision"),
        text("sort-by", "Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION"),
    ],
    run!(kv::get),
);

const PUT: Command = command(
    "put",
    "[options] <key> <value> (<value> can also be given from stdin)",
    "Puts the given key into the store",
    &[
        switch("ignore-lease", "updates the key using its current lease"),
        switch("ignore-value", "updates the key using its current value"),
        flag("lease", Kind::Text, "0", "lease ID (in hexadecimal) to attach to the key"),
        switch("prev-kv", "return the previous key-value pair before modification"),
    ],
    run!(kv::put),
);

const DEL: Command = command(
    "del",
    "[options] <key> [range_end]",
    "Removes the specified key or range of keys [key, range_end)",
    &[
        switch("from-key", "delete keys that are greater than or equal to the given key using byte compare"),
        switch("prefix", "delete keys with matching prefix"),
        switch("prev-kv", "return deleted key-value pairs"),
        switch("range", "delete range of keys"),
    ],
    run!(kv::del),
);

const WATCH: Command = command(
    "watch",
    "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
    "Watches events stream on keys or prefixes",
    &[
        switch("interactive", "Interactive mode").short('i'),
        switch("prefix", "Watch on a prefix if prefix is set"),
        switch("prev-kv", "get the previous key-value pair before the event happens"),
        switch("progress-notify", "get periodic watch progress notification from server"),
        int("rev", "Revision to start watching"),
    ],
    run!(watch::watch),
);

const PERMISSION: &[Flag] = &[
    switch(
        "from-key",
        "a permission of keys that are greater than or equal to the given key using byte compare",
    ),
    switch("prefix", "a prefix permission"),
];

const AUTO_COMPACT: Flag =
    switch("auto-compact", "Compact storage with last revision after test is finished.");
const AUTO_DEFRAG: Flag = switch("auto-defrag", "Defragment storage after test is finished.");

const LOAD: Flag = flag(
    "load",
    Kind::Text,
    "s",
    "The check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge)",
);

const PEER_URLS: Flag = text("peer-urls", "comma separated peer URLs for the member.");

/// Sorted by name, as the help lists them.
const COMMANDS: &[Command] = &[
    group(
        "alarm",
        "Alarm related commands",
        &[
            command("disarm", "", "Disarms all alarms", &[], run!(maintenance::alarm_disarm)),
            command("list", "", "Lists all alarms", &[], run!(maintenance::alarm_list)),
        ],
    ),
    group(
        "auth",
        "Enable or disable authentication",
        &[
            command("disable", "", "Disables authentication", &[], run!(auth::disable)),
            command("enable", "", "Enables authentication", &[], run!(auth::enable)),
            command("status", "", "Returns authentication status", &[], run!(auth::status)),
        ],
    ),
    group(
        "check",
        "commands for checking properties of the etcd cluster",
        &[
            command(
                "datascale",
                "[options]",
                "Check the memory usage of holding data for different workloads on a given server endpoint.",
                &[
                    AUTO_COMPACT,
                    AUTO_DEFRAG,
                    LOAD,
                    flag(
                        "prefix",
                        Kind::Text,
                        "/etcdctl-check-datascale/",
                        "The prefix for the check's keys.",
                    ),
                ],
                run!(check::datascale),
            ),
            command(
                "perf",
                "[options]",
                "Check the performance of the etcd cluster",
                &[
                    AUTO_COMPACT,
                    AUTO_DEFRAG,
                    LOAD,
                    flag("prefix", Kind::Text, "/etcdctl-check-perf/", "The prefix for the check's keys."),
                ],
                run!(check::perf),
            ),
        ],
    ),
    command(
        "compaction",
        "[options] <revision>",
        "Compacts the event history in etcd",
        &[switch("physical", "'true' to wait for compaction to physically remove all old revisions")],
        run!(maintenance::compaction),
    ),
    command("completion", "[bash|zsh|fish]", "Generate completion script", &[], run!(completion::completion)),
    Command {
        shared: CLUSTER,
        ..command(
            "defrag",
            "",
            "Defragments the storage of the etcd members with given endpoints",
            &[],
            run!(maintenance::defrag),
        )
    },
    DEL,
    group(
        "downgrade",
        "Downgrade related commands",
        &[
            command(
                "cancel",
                "",
                "Cancel the ongoing downgrade action to cluster",
                &[],
                run!(maintenance::downgrade),
            ),
            command(
                "enable",
                "<TARGET_VERSION>",
                "Start a downgrade action to cluster",
                &[],
                run!(maintenance::downgrade),
            ),
            command(
                "validate",
                "<TARGET_VERSION>",
                "Validate downgrade capability before starting downgrade",
                &[],
                run!(maintenance::downgrade),
            ),
        ],
    ),
    command(
        "elect",
        "<election-name> [proposal]",
        "Observes and participates in leader election",
        &[switch("listen", "observation mode").short('l')],
        run!(lock::elect),
    ),
    Command {
        shared: CLUSTER,
        ..group(
            "endpoint",
            "Endpoint related commands",
            &[
                command(
                    "hashkv",
                    "",
                    "Prints the KV history hash for each endpoint in --endpoints",
                    &[int("rev", "maximum revision to hash (default: latest revision)")],
                    run!(endpoint::hashkv),
                ),
                command(
                    "health",
                    "",
                    "Checks the healthiness of endpoints specified in `--endpoints` flag",
                    &[],
                    run!(endpoint::health),
                ),
                command(
                    "status",
                    "",
                    "Prints out the status of endpoints specified in `--endpoints` flag",
                    &[],
                    run!(endpoint::status),
                ),
            ],
        )
    },
    GET,
    group(
        "lease",
        "Lease related commands",
        &[
            command("grant", "<ttl>", "Creates leases", &[], run!(lease::grant)),
            command(
                "keep-alive",
                "[options] <leaseID>",
                "Keeps leases alive (renew)",
                &[switch("once", "Resets the keep-alive time to its original value and exits immediately")],
                run!(lease::keep_alive),
            ),
            command("list", "", "List all active leases", &[], run!(lease::list)),
            command("revoke", "<leaseID>", "Revokes leases", &[], run!(lease::revoke)),
            command(
                "timetolive",
                "<leaseID> [options]",
                "Get lease information",
                &[switch("keys", "Get keys attached to this lease")],
                run!(lease::time_to_live),
            ),
        ],
    ),
    command(
        "lock",
        "<lockname> [exec-command arg1 arg2 ...]",
        "Acquires a named lock",
        &[flag("ttl", Kind::Int, "10", "timeout for session")],
        run!(lock::lock),
    ),
    command(
        "make-mirror",
        "[options] <destination>",
        "Makes a mirror at the destination etcd cluster",
        &[
            text("dest-cacert", "Verify certificates of TLS enabled secure servers using this CA bundle"),
            text(
                "dest-cert",
                "Identify secure client using this TLS certificate file for the destination cluster",
            ),
            flag(
                "dest-insecure-transport",
                Kind::Bool,
                "true",
                "Disable transport security for client connections",
            ),
            text("dest-key", "Identify secure client using this TLS key file"),
            text("dest-password", "Destination password for authentication"),
            text(
                "dest-prefix",
                "destination prefix to mirror a prefix to a different prefix in the destination cluster",
            ),
            text("dest-user", "Destination username[:password] for authentication"),
            flag(
                "max-txn-ops",
                Kind::Int,
                "128",
                "Maximum number of operations permitted in a transaction during syncing updates.",
            ),
            switch("no-dest-prefix", "mirror key-values to the root of the destination cluster"),
            text("prefix", "Key-value prefix to mirror"),
            int("rev", "Specify the kv revision to start to mirror"),
        ],
        run!(mirror::make_mirror),
    ),
    group(
        "member",
        "Membership related commands",
        &[
            command(
                "add",
                "<memberName> [options]",
                "Adds a member into the cluster",
                &[switch("learner", "indicates if the new member is raft learner"), PEER_URLS],
                run!(member::add),
            ),
            command(
                "list",
                "",
                "Lists all members in the cluster",
                &[flag("consistency", Kind::Text, "l", "Linearizable(l) or Serializable(s)")],
                run!(member::list),
            ),
            command(
                "promote",
                "<memberID>",
                "Promotes a non-voting member in the cluster",
                &[],
                run!(member::promote),
            ),
            command("remove", "<memberID>", "Removes a member from the cluster", &[], run!(member::remove)),
            command(
                "update",
                "<memberID> [options]",
                "Updates a member in the cluster",
                &[PEER_URLS],
                run!(member::update),
            ),
        ],
    ),
    command(
        "move-leader",
        "<transferee-member-id>",
        "Transfers leadership to another etcd cluster member.",
        &[],
        run!(member::move_leader),
    ),
    PUT,
    group(
        "role",
        "Role related commands",
        &[
            command("add", "<role name>", "Adds a new role", &[], run!(auth::role_add)),
            command("delete", "<role name>", "Deletes a role", &[], run!(auth::role_delete)),
            command("get", "<role name>", "Gets detailed information of a role", &[], run!(auth::role_get)),
            command(
                "grant-permission",
                "[options] <role name> <permission type> <key> [endkey]",
                "Grants a key to a role",
                PERMISSION,
                run!(auth::role_grant_permission),
            ),
            command("list", "", "Lists all roles", &[], run!(auth::role_list)),
            command(
                "revoke-permission",
                "<role name> <key> [endkey]",
                "Revokes a key from a role",
                PERMISSION,
                run!(auth::role_revoke_permission),
            ),
        ],
    ),
    group(
        "snapshot",
        "Manages etcd node snapshots",
        &[
            command(
                "restore",
                "<filename> [options]",
                "Restores an etcd member snapshot to an etcd directory",
                &[
                    text("data-dir", "Path to the data directory"),
                    text("initial-advertise-peer-urls", "List of this member's peer URLs"),
                    text("initial-cluster", "Initial cluster configuration for restore bootstrap"),
                    text("initial-cluster-token", "Initial cluster token for restore bootstrap"),
                    text("name", "Human-readable name for this member"),
                    switch("skip-hash-check", "Ignore snapshot integrity hash value"),
                    text("wal-dir", "Path to the WAL directory (use --data-dir if none given)"),
                ],
                run!(maintenance::snapshot_moved),
            ),
            command(
                "save",
                "<filename>",
                "Stores an etcd node backend snapshot to a given file",
                &[],
                run!(maintenance::snapshot_save),
            ),
            command(
                "status",
                "<filename>",
                "[deprecated] Gets backend snapshot status of a given file",
                &[],
                run!(maintenance::snapshot_moved),
            ),
        ],
    ),
    command(
        "txn",
        "[options]",
        "Txn processes all the requests in one transaction",
        &[switch("interactive", "Input transaction in interactive mode").short('i')],
        run!(txn::txn),
    ),
    group(
        "user",
        "User related commands",
        &[
            command(
                "add",
                "<user name or user:password> [options]",
                "Adds a new user",
                &[
                    INTERACTIVE,
                    text("new-user-password", "Supply password from the command line flag"),
                    switch("no-password", "Create a user without password (CN based auth only)"),
                ],
                run!(auth::user_add),
            ),
            command("delete", "<user name>", "Deletes a user", &[], run!(auth::user_delete)),
            command(
                "get",
                "<user name> [options]",
                "Gets detailed information of a user",
                &[switch("detail", "Show permissions of roles granted to the user")],
                run!(auth::user_get),
            ),
            command(
                "grant-role",
                "<user name> <role name>",
                "Grants a role to a user",
                &[],
                run!(auth::user_grant_role),
            ),
            command("list", "", "Lists all users", &[], run!(auth::user_list)),
            command(
                "passwd",
                "<user name> [options]",
                "Changes password of user",
                &[INTERACTIVE],
                run!(auth::user_change_password),
            ),
            command(
                "revoke-role",
                "<user name> <role name>",
                "Revokes a role from a user",
                &[],
                run!(auth::user_revoke_role),
            ),
        ],
    ),
    command("version", "", "Prints the version of etcdctl", &[], run!(maintenance::version)),
    WATCH,
];

const INTERACTIVE: Flag =
    flag("interactive", Kind::Bool, "true", "Read password from an interactive terminal instead of stdin");
