//! Pages follow the cluster, and keep what the user reads or types.
