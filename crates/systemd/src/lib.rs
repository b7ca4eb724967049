//! Clients of systemd and logind.
