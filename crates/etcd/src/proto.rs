//! The gRPC messages and services, generated from `proto/`.

/// Includes generated code, with lints off.
macro_rules! package {
    ($(#[$about:meta])* $name:ident, $package:literal) => {
        $(#[$about])*
        #[allow(clippy::all, clippy::disallowed_types, clippy::disallowed_methods)]
        pub mod $name {
            tonic::include_proto!($package);
        }
    };
}

package!(
    /** Users, roles and permissions. */
    authpb,
    "authpb"
);
package!(
    /** The services of etcd and their messages. */
    etcdserverpb,
    "etcdserverpb"
);
package!(
    /** gRPC's own question whether a server serves. */
    health,
    "grpc.health.v1"
);
package!(
    /** Keys with their values, and events. */
    mvccpb,
    "mvccpb"
);
package!(
    /** Elections that the server waits for. */
    v3electionpb,
    "v3electionpb"
);
package!(
    /** Locks that the server waits for. */
    v3lockpb,
    "v3lockpb"
);
