//! `corten dashboard`: a web UI for any cluster.
