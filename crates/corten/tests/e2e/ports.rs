//! Ports for programs that a test starts.

use std::net::TcpListener;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A port that is free at this moment. It is below the ephemeral range, where any connection might take it
/// before a cluster has started.
pub fn free_port() -> u16 {
    const PORTS: Range<u16> = 20_000..30_000;
    static TRIED: AtomicUsize = AtomicUsize::new(0);
    // Tests that run at the same time begin at different ones.
    let first = std::process::id() as usize * 17;
    let next = |_| PORTS.start + ((first + TRIED.fetch_add(1, Ordering::Relaxed)) % PORTS.len()) as u16;
    PORTS.map(next).find(|port| TcpListener::bind(("0.0.0.0", *port)).is_ok()).expect("a free port")
}
