//! Integration tests of the store, through its public API.

mod it {
    mod backup;
    mod bbolt;
    mod contract;
    mod crash;
    mod damage;
    mod deltas;
    mod directory;
    mod full_disk;
    mod golden_files;
    mod index;
    mod mirror;
    mod model;
    mod random;
    mod server;
    mod spares;
    mod v2;
    mod watch;
    mod watch_resume;
    mod world;
}
