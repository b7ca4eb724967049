//! Upgrades a request to WebSocket, or to SPDY if the server or a proxy refuses that.

use client::Body;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use streaming::{PROTOCOL_VERSION, SPDY, SpdyConnection, websocket};

use crate::rest::{Api, Request, causes};
use crate::{Result, error, fail, log};

const MAX_ERROR_BYTES: usize = 1 << 20;

pub enum Connection {
    WebSocket(TokioIo<Upgraded>),
    Spdy(SpdyConnection<TokioIo<Upgraded>>),
}

/// The subprotocols to offer.
pub struct Protocols<'a> {
    /// The environment variable that turns WebSocket off when it is `false`.
    pub websocket_switch: &'static str,
    pub websocket: &'a str,
    pub spdy: &'a [&'static str],
}

/// `request` is the POST that SPDY uses.
pub async fn connect(api: &Api, request: &Request, protocols: Protocols<'_>) -> Result<Connection> {
    if !std::env::var(protocols.websocket_switch).is_ok_and(|value| value.eq_ignore_ascii_case("false")) {
        let offer = websocket::request_headers(protocols.websocket);
        let offer = offer.ok_or_else(|| error!("cannot generate a WebSocket key"))?;
        let mut request = request.clone();
        request.method = Method::GET;
        let response = api.upgrade(&request, offer.clone()).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS
            && websocket::is_accepted(&offer, response.headers())
        {
            return take_connection(response).await.map(Connection::WebSocket);
        }
        log::info(4, || format!("WebSocket was refused ({}); falling back to SPDY", response.status()));
    }
    let mut offer = HeaderMap::new();
    offer.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    offer.insert(header::UPGRADE, HeaderValue::from_static(SPDY));
    for protocol in protocols.spdy {
        offer.append(PROTOCOL_VERSION, HeaderValue::from_static(protocol));
    }
    let response = api.upgrade(request, offer).await.map_err(|why| error!("error sending request: {why}"))?;
    let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
    if response.status() == StatusCode::SWITCHING_PROTOCOLS
        && header("upgrade").is_some_and(|upgrade| upgrade.to_ascii_uppercase().contains(SPDY))
    {
        let protocol = header(PROTOCOL_VERSION).map(str::to_owned);
        return Ok(Connection::Spdy(SpdyConnection { io: take_connection(response).await?, protocol }));
    }
    match Limited::new(response.into_body(), MAX_ERROR_BYTES).collect().await {
        Ok(body) => fail!("unable to upgrade connection: {}", streaming::upgrade_error(&body.to_bytes())),
        Err(_) => fail!("unable to upgrade connection: unable to read error from server response"),
    }
}

async fn take_connection(response: Response<Body>) -> Result<TokioIo<Upgraded>> {
    let upgraded = hyper::upgrade::on(response).await;
    upgraded.map(TokioIo::new).map_err(|why| error!("unable to upgrade connection: {}", causes(&why)))
}
