//! `sd_notify`: reports the state of a `Type=notify` service to systemd. Does nothing in any other process.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

const SOCKET: &str = "NOTIFY_SOCKET";

pub fn ready() {
    send("READY=1");
}

pub fn stopping() {
    send("STOPPING=1");
}

/// The line that `systemctl status` shows.
pub fn status(text: &str) {
    send(&format!("STATUS={}", text.replace('\n', " ")));
}

/// How often [`alive`] must be called, if the unit has `WatchdogSec`.
pub fn watchdog_interval() -> Option<Duration> {
    // Other processes of the unit inherit the variables.
    let is_own = std::env::var("WATCHDOG_PID").ok().is_none_or(|pid| pid.parse() == Ok(std::process::id()));
    let timeout =
        std::env::var("WATCHDOG_USEC").ok()?.parse().ok().filter(|timeout| is_own && *timeout > 0)?;
    Some(Duration::from_micros(timeout) / 2)
}

pub fn alive() {
    send("WATCHDOG=1");
}

fn send(message: &str) {
    let Some(name) = std::env::var_os(SOCKET) else { return };
    let send = || {
        let address = match name.as_encoded_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(&name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(Duration::from_secs(5)))?;
        socket.send_to_addr(message.as_bytes(), &address)
    };
    if let Err(error) = send() {
        tracing::warn!("notifying systemd at {}: {error}", name.display());
    }
}
