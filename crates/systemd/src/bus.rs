//! The connection to the system D-Bus, and the timeout of every request.

use std::path::Path;
use std::time::Duration;

use zbus::{Connection, OwnedVariant};

use crate::{Error, Result};

/// The default timeout of D-Bus clients. systemd does not reply during a `daemon-reload`.
pub const TIMEOUT: Duration = Duration::from_secs(25);

/// Whether there is a system bus to connect to. Minimal installations have systemd without one.
pub fn has_system_bus() -> bool {
    std::env::var_os("DBUS_SYSTEM_BUS_ADDRESS").is_some() || Path::new("/run/dbus/system_bus_socket").exists()
}

pub async fn connect() -> Result<Connection> {
    // The handshake is boxed, because its large future would enlarge every caller's.
    request("connecting to the system D-Bus", Box::pin(Connection::system())).await
}

/// Waits for `reply` until the deadline.
pub async fn request<T>(action: &str, reply: impl Future<Output = zbus::Result<T>>) -> Result<T> {
    match tokio::time::timeout(TIMEOUT, reply).await {
        Ok(reply) => reply.map_err(|cause| Error::Bus { action: action.to_owned(), cause }),
        Err(_) => Err(Error::Timeout { action: action.to_owned() }),
    }
}

pub async fn property(
    connection: &Connection,
    service: &str,
    path: &str,
    interface: &str,
    name: &str,
) -> zbus::Result<OwnedVariant> {
    let properties = Some("org.freedesktop.DBus.Properties");
    connection
        .call_method(Some(service), path, properties, "Get", &(interface, name))
        .await?
        .body()
        .deserialize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_bus_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bus");
        let _silent = tokio::net::UnixListener::bind(&path).unwrap();
        let address = format!("unix:path={}", path.display());
        let connecting = zbus::connection::Builder::address(address.as_str()).build();
        let error = request("connecting", connecting).await.unwrap_err();
        assert_eq!(error.to_string(), "connecting: no reply within 25 s");
    }
}
