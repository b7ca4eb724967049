//! Requests that switch their connection to another protocol.

use client::Body;
use http::{HeaderMap, HeaderValue, Response, header};

use super::request_log::RequestLog;
use super::{Api, Request, connection_error};
use crate::Result;

impl Api {
    /// Returns the response whatever its status. `--request-timeout` does not limit the session.
    pub async fn upgrade(&self, request: &Request, headers: HeaderMap) -> Result<Response<Body>> {
        let mut prepared = request.prepare(None)?;
        prepared.headers_mut().remove(header::ACCEPT);
        prepared.headers_mut().extend(self.common_headers.clone());
        prepared.headers_mut().extend(headers);
        let log = RequestLog::begin(&self.access.server, &prepared);
        let response = self.transport.send_upgrade(prepared).await;
        log.finish(response.as_ref().ok());
        response.map_err(|error| connection_error(&self.access.server, &error))
    }

    pub fn user_agent(&self) -> Option<&HeaderValue> {
        self.common_headers.get(header::USER_AGENT)
    }
}
