//! Tests of the store through its API, with real mounts and Debian's `docker-registry`. They need root.

mod crashes;
mod faults;
mod format;
mod import;
mod layers;
mod pull;
mod rootfs;
mod support;
