//! Integration tests of the store, through its public API.

mod it {
    mod backup;
    mod bbolt;
    mod contract;
    mod crash;
    mod damage;
    mod deltas;
    mod directory;
    mod failover;
    mod full_disk;
    mod golden_files;
    mod index;
    mod members;
    mod mirror;
    mod model;
    mod random;
    mod renewals;
    mod server;
    mod spares;
    mod survivor;
    mod urgent;
    mod v2;
    mod watch;
    mod watch_resume;
    mod world;
}
