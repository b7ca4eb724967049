//! Integration tests of node networking, with real sockets. Tests that change kernel state create their own
//! network namespaces: one for the "host", and one per "pod". That needs root; without it such tests are
//! skipped, but fail under `CI`.

mod announcements;
mod growth;
mod host;
mod loopback;
mod names;
mod node;
mod policy;
mod services;
mod tunnels;
mod world;
