//! Sends the ACME library's requests with the API client's transport, which knows proxies and the system's CAs.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use client::{Access, BoxError, Client, HttpTransport};
use http::uri::Authority;
use http::{Request, Uri};
use http_body_util::{BodyExt as _, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};

use super::Config;

const MAX_RESPONSE_SIZE: usize = 1 << 20;

#[derive(Clone)]
pub struct Transport {
    authority: Authority,
    client: Client,
}

impl Transport {
    pub fn new(config: &Config) -> Result<Transport, BoxError> {
        let authority =
            config.server.parse::<Uri>()?.authority().ok_or("the server's URL has no host")?.clone();
        let certificate_authority = config.ca_file.clone().map(client::Secret::File);
        let access =
            Access { server: format!("https://{authority}"), certificate_authority, ..Access::default() };
        Ok(Transport { authority, client: Client::new(Arc::new(HttpTransport::new(access)?), "corten") })
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, BoxError> {
        let (mut head, body) = request.into_parts();
        if head.uri.authority() != Some(&self.authority) {
            return Err(format!("the server refers to {}, which is on another host", head.uri).into());
        }
        head.uri = head.uri.path_and_query().map_or("/", |path| path.as_str()).parse()?;
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let response = self.client.raw(request).await.map_err(|error| error.chain())?;
        Ok(response.map(|body| Limited::new(body, MAX_RESPONSE_SIZE)).into())
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move { transport.send(request).await.map_err(Error::Other) })
    }
}
