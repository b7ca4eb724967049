//! An ACME server on loopback that can be made to misbehave. It checks no signatures.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use apimachinery::clock::Clock;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use rcgen::{CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::DAY;
use crate::data_plane::Routing;
use crate::lock;

/// A name of the server that only a proxy knows.
pub const PROXIED_HOST: &str = "acme.test";

pub struct Order {
    /// The payload of the request.
    pub request: Value,
    status: &'static str,
    chain: Option<String>,
}

pub struct State {
    pub orders: Vec<Order>,
    /// The chains.
    pub issued: Vec<String>,
    /// The paths.
    pub requests: Vec<String>,
    /// By the first segment of a path, a status and a `Retry-After`.
    pub errors: BTreeMap<&'static str, (u16, &'static str)>,
    /// Where challenges are validated.
    pub routing: Arc<Routing>,
    pub lifetime: i64,
    /// By serial number, a suggested window. Without any, there is no RFC 9773.
    pub windows: BTreeMap<u8, [i64; 2]>,
    pub refuses_replacements: bool,
    issuer: CertifiedIssuer<'static, KeyPair>,
    clock: Arc<dyn Clock>,
}

pub struct FakeCa {
    pub state: Arc<Mutex<State>>,
    pub port: u16,
    /// Has `ca`, and the server's `crt` and `key`.
    pub files: tempfile::TempDir,
}

impl FakeCa {
    pub async fn start(clock: Arc<dyn Clock>, routing: Arc<Routing>) -> FakeCa {
        let mut params = CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, "CA");
        params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(vec![0xfb, 0xff]);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let (key, names) = (KeyPair::generate().unwrap(), ["127.0.0.1", PROXIED_HOST].map(str::to_owned));
        let own = CertificateParams::new(names).unwrap().signed_by(&key, &issuer).unwrap();
        let files = tempfile::tempdir().unwrap();
        for (name, text) in [("ca", issuer.pem()), ("crt", own.pem()), ("key", key.serialize_pem())] {
            std::fs::write(files.path().join(name), text).unwrap();
        }
        let builder = tls::HandshakeOptions::default().server().unwrap().with_no_client_auth();
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let config = builder.with_cert_resolver(tls::cert_resolver(vec![own.der().clone()], &key).unwrap());
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let state = Arc::new(Mutex::new(State {
            orders: Vec::new(),
            issued: Vec::new(),
            requests: Vec::new(),
            errors: BTreeMap::new(),
            routing,
            lifetime: 90 * DAY,
            windows: BTreeMap::new(),
            refuses_replacements: false,
            issuer,
            clock,
        }));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ca = FakeCa { state: state.clone(), port: listener.local_addr().unwrap().port(), files };
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).unwrap();
                let (state, handshake) = (state.clone(), acceptor.accept(stream));
                let service = hyper::service::service_fn(move |request| serve(state.clone(), request));
                tokio::spawn(async move {
                    let stream = TokioIo::new(handshake.await.ok()?);
                    hyper::server::conn::http1::Builder::new().serve_connection(stream, service).await.ok()
                });
            }
        });
        ca
    }
}

async fn serve(
    state: Arc<Mutex<State>>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let signed: Value = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap_or_default();
    let payload = serde_json::from_slice(&decode(&signed["payload"])).unwrap_or_default();
    let (base, path) = (format!("https://{}", head.headers["host"].to_str().unwrap()), &head.uri.path()[1..]);
    let (kind, id) = path.split_once('/').unwrap_or((path, ""));
    let mut state = lock(&state);
    state.requests.push(path.to_owned());
    let location =
        if kind == "newOrder" { format!("order/{}", state.orders.len()) } else { "account".into() };
    let mut response =
        Response::builder().header("replay-nonce", "n").header("location", format!("{base}/{location}"));
    let result = match state.errors.get(kind).copied() {
        Some((status, retry_after)) => {
            response = response.header("retry-after", retry_after);
            Err(status)
        }
        None => state.respond(&base, kind, id, payload),
    };
    if kind == "renewalInfo" && result.is_ok() {
        response = response.header("retry-after", "7200");
    }
    let problem = |status| json!({"status": status, "type": (status == 400).then_some("urn:ietf:params:acme:error:malformed")});
    let (status, body) = result.map_or_else(|status| (status, problem(status)), |body| (200, body));
    let text = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
    Ok(response.status(status).body(text.into()).unwrap())
}

fn decode(text: &Value) -> Vec<u8> {
    BASE64_URL_SAFE_NO_PAD.decode(text.as_str().unwrap_or_default()).unwrap()
}

impl State {
    pub fn count(&self, kind: &str) -> usize {
        self.requests.iter().filter(|path| path.starts_with(kind)).count()
    }

    fn respond(&mut self, base: &str, kind: &str, id: &str, payload: Value) -> Result<Value, u16> {
        match kind {
            "directory" => {
                let url = |name: &str| format!("{base}/{name}");
                Ok(
                    json!({"newNonce": url("nonce"), "newAccount": url("account"), "newOrder": url("newOrder"),
                    "renewalInfo": (!self.windows.is_empty()).then(|| url("renewalInfo"))}),
                )
            }
            "nonce" | "account" => Ok(json!({"status": "valid"})),
            "renewalInfo" => {
                let serial = decode(&json!(id.strip_prefix("-_8.").ok_or(404u16)?));
                let window = self.windows.get(serial.last().unwrap()).ok_or(404u16)?;
                let [start, end] = window.map(|time| Timestamp::from_second(time).unwrap());
                Ok(json!({"suggestedWindow": {"start": start, "end": end}}))
            }
            "newOrder" if self.refuses_replacements && !payload["replaces"].is_null() => Err(409),
            "newOrder" => {
                self.orders.push(Order { request: payload, status: "pending", chain: None });
                self.respond_about_order(base, "order", self.orders.len() - 1, &Value::Null)
            }
            _ => self.respond_about_order(base, kind, id.parse().unwrap(), &payload),
        }
    }

    fn respond_about_order(
        &mut self,
        base: &str,
        kind: &str,
        id: usize,
        payload: &Value,
    ) -> Result<Value, u16> {
        let (order, token) = (self.orders.get_mut(id).ok_or(404u16)?, format!("token{id}"));
        if kind == "challenge" {
            let is_valid = self.routing.challenge(&token).is_some_and(|text| text.starts_with(&token));
            order.status = if is_valid { "ready" } else { "invalid" };
        }
        if kind == "finalize" {
            assert_eq!(order.status, "ready");
            let mut csr = CertificateSigningRequestParams::from_der(&decode(&payload["csr"]).into()).unwrap();
            let time = |seconds: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds as u64);
            let now = self.clock.now().as_second();
            (csr.params.not_before, csr.params.not_after) = (time(now), time(now + self.lifetime));
            csr.params.serial_number = Some(vec![0x80, self.issued.len() as u8].into());
            csr.params.use_authority_key_identifier_extension = true;
            let chain = csr.signed_by(&self.issuer).unwrap().pem();
            self.issued.push(chain.clone());
            (order.status, order.chain) = ("valid", Some(chain));
        }
        let url = |kind: &str| format!("{base}/{kind}/{id}");
        let status = if order.status == "ready" { "valid" } else { order.status };
        let challenge = json!({"type": "http-01", "url": url("challenge"), "token": token, "status": status});
        Ok(match kind {
            "challenge" => challenge,
            "certificate" => json!(order.chain),
            "authorization" => {
                json!({"status": status, "identifier": order.request["identifiers"][0], "challenges": [challenge]})
            }
            _ => {
                json!({"status": order.status, "authorizations": [url("authorization")], "finalize": url("finalize"),
                "certificate": url("certificate"), "replaces": order.request["replaces"]})
            }
        })
    }
}
