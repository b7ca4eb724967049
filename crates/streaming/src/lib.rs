//! Streaming over upgraded connections: exec, attach, port-forward, and other WebSocket requests.
//!
//! Container runtimes and kubelets speak SPDY/3.1, newer clients WebSocket. [`websocket`] is the server side
//! of WebSocket, and [`spdy`] is a pure frame codec. [`remote_command`] translates `v5.channel.k8s.io` for
//! exec and attach (KEP-4006), and [`tunnel`] carries a port-forward's whole SPDY connection inside a
//! WebSocket. Older protocols need neither: their upgraded connection is proxied byte for byte ([`splice`]).
//! As upstream, the API server translates for nodes without `ExtendWebSocketsToKubelet`, and the kubelet
//! otherwise. The client side, for kubectl, is [`remote_command::client`] and [`tunnel::connect`].
//!
//! Everything here works on any pair of byte streams. **Invariant:** neither direction holds more than its
//! buffers; the slower side applies backpressure.

mod header_block;
pub mod remote_command;
pub mod spdy;
pub mod splice;
mod tail;
pub mod tunnel;
pub mod websocket;

/// The header in which SPDY clients and servers negotiate the subprotocol.
pub const PROTOCOL_VERSION: &str = "x-stream-protocol-version";
/// The value of the `Upgrade` header.
pub const SPDY: &str = "SPDY/3.1";
/// A node with this feature in `status.declaredFeatures` handles WebSockets itself (KEP-4006), so the API
/// server proxies requests to it unchanged.
pub const NODE_SPEAKS_WEBSOCKET: &str = "ExtendWebSocketsToKubelet";

/// A connection upgraded to SPDY/3.1, and the negotiated subprotocol.
#[derive(Debug)]
pub struct SpdyConnection<S> {
    pub io: S,
    /// The response's `x-stream-protocol-version`. `None` means that the server supports only the oldest
    /// protocol.
    pub protocol: Option<String>,
}

/// The error in the body of a failed upgrade: the message of a Status or similar object, or else the text.
/// Upstream's `upgradeErrorMessage`.
pub fn upgrade_error(body: &[u8]) -> String {
    let parsed: tree::Value = serde_json::from_slice(body).unwrap_or_default();
    let field = |name: &str| parsed[name].as_str().map(str::trim).filter(|text| !text.is_empty());
    if let Some(message) = field("message").or_else(|| field("error")) {
        return message.to_owned();
    }
    match String::from_utf8_lossy(body).trim() {
        "" => "empty server response".to_owned(),
        text => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn why_an_upgrade_failed() {
        for (body, expect) in [
            ("container not found (\"c\")\n", "container not found (\"c\")"),
            (r#"{"kind":"Status","message":" no such pod "}"#, "no such pod"),
            (r#"{"error":"broken"}"#, "broken"),
            (r#"{"message":""}"#, r#"{"message":""}"#),
            (" ", "empty server response"),
        ] {
            assert_eq!(super::upgrade_error(body.as_bytes()), expect, "{body}");
        }
    }
}
