//! Routes requests to their gRPC methods and HTTP endpoints.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::Stream;
use http::{HeaderMap, Method, Request, Response, Version, request::Parts};
use hyper::body::Incoming;
use tokio_util::task::AbortOnDropHandle;

use super::connection::Peer;
use super::grpc::{Body, Code, Messages, ResponseStream, Status, encode};
use super::{Caller, Config, Server, errors, grpc, operations};
use crate::proto::etcdserverpb::{PutRequest, RangeRequest, TxnRequest, request_op};

/// The allowance for gRPC overhead on top of the maximum request size: etcd's `grpcOverheadBytes`.
const OVERHEAD: usize = 512 << 10;
/// Requests with up to this many keys or operations are not worth a separate task.
const MAX_INLINE_OPERATIONS: i64 = 16;

/// A gRPC method.
pub struct Call {
    service: &'static str,
    method: &'static str,
    kind: &'static str,
}

impl Call {
    /// The method's gRPC path.
    #[cfg(test)]
    pub fn path(&self) -> String {
        format!("/{}/{}", self.service, self.method)
    }

    /// The method's labels in etcd's metrics.
    pub fn labels(&self) -> [(&'static str, &'static str); 3] {
        let kind = match self.kind {
            "often" | "unary" => "unary",
            kind => kind,
        };
        [("grpc_method", self.method), ("grpc_service", self.service), ("grpc_type", kind)]
    }
}

/// Defines the method table. `often` (with its request type) and `unary` are unary calls, and the others are
/// streams.
macro_rules! calls {
    ($($service:literal { $($method:literal $kind:ident $name:ident $($request:ident)?,)* })*) => {
        /// An index into [`CALLS`].
        #[allow(non_camel_case_types, reason = "variants are named after their handlers")]
        #[derive(Clone, Copy)]
        pub enum MethodIndex { $($($name,)*)* }

        pub const CALLS: &[Call] =
            &[$($(Call { service: $service, method: $method, kind: stringify!($kind) },)*)*];

        pub fn place(path: &str) -> Option<MethodIndex> {
            match path {
                $($(concat!("/", $service, "/", $method) => Some(MethodIndex::$name),)*)*
                _ => None,
            }
        }

        impl Server {
            async fn dispatch(&self, place: MethodIndex, caller: Caller, mut messages: Messages) -> Result<Body, Status> {
                match place {
                    $($(MethodIndex::$name => calls!(@$kind self $name caller messages $($request)?),)*)*
                }
            }
        }
    };
    (@often $self:ident $name:ident $caller:ident $messages:ident $request:ident) => {{
        let request: $request = $messages.only_if($self.metrics(), |bytes| $request::fits(bytes, $self.config())).await?;
        if request.takes_long() {
            let server = $self.clone();
            return on_own_task(async move { Ok(encode(&server.$name(&$caller, request).await?)) }).await;
        }
        Ok(Body::Unary(Some(encode(&$self.$name(&$caller, request).await?))))
    }};
    // Boxed, to keep the future of the common calls small.
    (@unary $self:ident $name:ident $caller:ident $messages:ident) => {
        Box::pin(async move {
            let request = $messages.only($self.metrics()).await?;
            Ok(Body::Unary(Some(encode(&$self.$name(&$caller, request).await?))))
        })
        .await
    };
    (@server_stream $self:ident $name:ident $caller:ident $messages:ident) => {
        Box::pin(async move {
            let request = $messages.only($self.metrics()).await?;
            Ok(Body::Stream($self.$name(&$caller, request).await?))
        })
        .await
    };
    (@bidi_stream $self:ident $name:ident $caller:ident $messages:ident) => {
        Ok(Body::Stream($self.$name($caller, $messages)))
    };
}

calls! {
    "etcdserverpb.KV" {
        "Range" often range RangeRequest,
        "Put" often put PutRequest,
        "DeleteRange" unary delete_range,
        "Txn" often txn TxnRequest,
        "Compact" unary compact,
    }
    "etcdserverpb.Watch" {
        "Watch" bidi_stream watch,
    }
    "etcdserverpb.Lease" {
        "LeaseGrant" unary lease_grant,
        "LeaseRevoke" unary lease_revoke,
        "LeaseKeepAlive" bidi_stream lease_keep_alive,
        "LeaseTimeToLive" unary lease_time_to_live,
        "LeaseLeases" unary lease_leases,
    }
    "etcdserverpb.Cluster" {
        "MemberList" unary member_list,
        "MemberAdd" unary member_add,
        "MemberRemove" unary member_remove,
        "MemberUpdate" unary member_update,
        "MemberPromote" unary member_promote,
    }
    "etcdserverpb.Maintenance" {
        "Alarm" unary alarm,
        "Status" unary status,
        "Defragment" unary defragment,
        "Hash" unary hash,
        "HashKV" unary hash_kv,
        "Snapshot" server_stream snapshot,
        "MoveLeader" unary move_leader,
        "Downgrade" unary downgrade,
    }
    "etcdserverpb.Auth" {
        "AuthEnable" unary auth_enable,
        "AuthDisable" unary auth_disable,
        "AuthStatus" unary auth_status,
        "Authenticate" unary authenticate,
        "UserAdd" unary user_add,
        "UserGet" unary user_get,
        "UserList" unary user_list,
        "UserDelete" unary user_delete,
        "UserChangePassword" unary user_change_password,
        "UserGrantRole" unary user_grant_role,
        "UserRevokeRole" unary user_revoke_role,
        "RoleAdd" unary role_add,
        "RoleGet" unary role_get,
        "RoleList" unary role_list,
        "RoleDelete" unary role_delete,
        "RoleGrantPermission" unary role_grant_permission,
        "RoleRevokePermission" unary role_revoke_permission,
    }
    "v3lockpb.Lock" {
        "Lock" unary lock,
        "Unlock" unary unlock,
    }
    "v3electionpb.Election" {
        "Campaign" unary campaign,
        "Proclaim" unary proclaim,
        "Leader" unary election_leader,
        "Observe" server_stream observe,
        "Resign" unary resign,
    }
    "grpc.health.v1.Health" {
        "Check" unary health_check,
        "Watch" server_stream health_watch,
    }
}

/// Estimates the cost of a request.
trait Cost {
    /// Rejects a request that would take too much memory to decode.
    fn fits(_: &[u8], _: &Config) -> Result<(), Status> {
        Ok(())
    }

    /// Whether the request deserves its own task. A connection's streams otherwise share one.
    fn takes_long(&self) -> bool;
}

impl Cost for PutRequest {
    fn takes_long(&self) -> bool {
        false
    }
}

impl Cost for RangeRequest {
    fn takes_long(&self) -> bool {
        !self.range_end.is_empty() && !self.count_only && !(1..=MAX_INLINE_OPERATIONS).contains(&self.limit)
    }
}

impl Cost for TxnRequest {
    fn fits(bytes: &[u8], config: &Config) -> Result<(), Status> {
        operations::limit(bytes, config.max_txn_ops)
    }

    fn takes_long(&self) -> bool {
        self.success.len().max(self.failure.len()) > MAX_INLINE_OPERATIONS as usize
            || self.success.iter().chain(&self.failure).any(|op| match &op.request {
                Some(request_op::Request::RequestRange(range)) => range.takes_long(),
                Some(request_op::Request::RequestTxn(_)) => true,
                _ => false,
            })
    }
}

/// Computes the response on a separate task, which is cancelled with the request.
async fn on_own_task(
    result: impl Future<Output = Result<Bytes, Status>> + Send + 'static,
) -> Result<Body, Status> {
    match AbortOnDropHandle::new(tokio::spawn(result)).await {
        Ok(result) => Ok(Body::Unary(Some(result?))),
        Err(error) => Err(Status::with(Code::Internal, error.to_string())),
    }
}

fn unknown(path: &str) -> Status {
    let known = |service: &str| CALLS.iter().any(|call| call.service == service);
    let text = match path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) {
        Some((service, method)) if known(service) => format!("unknown method {method} for service {service}"),
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    };
    Status::with(Code::Unimplemented, text)
}

impl Server {
    pub(super) async fn respond(self, peer: Arc<Peer>, request: Request<Incoming>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        if peer.only_health_and_metrics || !grpc::is_call(&parts.headers) {
            return Box::pin(self.respond_plain(parts, body, peer.only_health_and_metrics)).await;
        }
        let path = parts.uri.path();
        let Some(place) = place(path) else { return grpc::response(Err(unknown(path))) };
        let messages = Messages::new(&parts.headers, body, self.message_limit(), place as usize);
        let caller = Caller { headers: parts.headers, common_name: peer.common_name.clone() };
        grpc::response(self.call(place, caller, messages).await)
    }

    /// Serves a request that is not gRPC.
    async fn respond_plain(
        self,
        parts: Parts,
        body: Incoming,
        only_health_and_metrics: bool,
    ) -> Response<Body> {
        // Over HTTP/2, hyper sends a body even in response to HEAD, and clients then reset the stream.
        let headless = parts.method == Method::HEAD && parts.version == Version::HTTP_2;
        let mut response = if only_health_and_metrics {
            self.page(&parts.method, &parts.uri).await
        } else if let Some(v2) = self.v2().filter(|_| parts.uri.path().starts_with("/v2/")) {
            v2.read_and_handle(Request::from_parts(parts, body)).await.map(Body::V2)
        } else if self.has_gateway(parts.uri.path()) {
            self.through_gateway(parts, body).await
        } else {
            self.page(&parts.method, &parts.uri).await
        };
        if headless {
            *response.body_mut() = Body::Whole(None);
        }
        response
    }

    /// The maximum size of a request message.
    pub(super) fn message_limit(&self) -> usize {
        self.config().max_request_bytes + OVERHEAD
    }

    /// Serves a call, and records its metrics.
    pub(super) async fn call(
        self,
        place: MethodIndex,
        caller: Caller,
        messages: Messages,
    ) -> Result<Body, Status> {
        let call = place as usize;
        self.metrics().started(call);
        let result = match self.admit(&caller.headers, call) {
            Ok(()) => self.dispatch(place, caller, messages).await,
            Err(status) => Err(status),
        };
        match result {
            Ok(Body::Stream(responses)) => {
                Ok(Body::Stream(Box::pin(CountingStream { server: self, call, responses: Some(responses) })))
            }
            Ok(result) => {
                self.metrics().sent(call, 1, result.len());
                self.metrics().handled(call, Code::Ok);
                Ok(result)
            }
            Err(status) => {
                self.metrics().handled(call, status.code);
                Err(status)
            }
        }
    }

    /// Serves a unary call without a connection, for simulations. `path` is the gRPC method's, and `token` is
    /// from `Authenticate`.
    ///
    /// # Errors
    /// The status that a gRPC client would get.
    pub async fn call_in_process<R: prost::Message + Default>(
        &self,
        path: &str,
        token: Option<&str>,
        request: &impl prost::Message,
    ) -> Result<R, tonic::Status> {
        let convert = |status: Status| tonic::Status::new(status.code, status.text);
        let place = place(path).ok_or_else(|| convert(unknown(path)))?;
        let mut headers = HeaderMap::new();
        if let Some(token) = token {
            headers.insert("token", token.parse().map_err(|_| convert(errors::INVALID_AUTH_TOKEN))?);
        }
        let messages = Messages::from_bytes(&encode(request), self.message_limit(), place as usize);
        let caller = Caller { headers, common_name: None };
        let Body::Unary(Some(response)) =
            self.clone().call(place, caller, messages).await.map_err(convert)?
        else {
            return Err(tonic::Status::unimplemented(format!("{path} is not a unary method")));
        };
        R::decode(response.slice(grpc::PREFIX..)).map_err(|error| tonic::Status::internal(error.to_string()))
    }

    /// The checks that apply to every call before its message is read.
    fn admit(&self, headers: &HeaderMap, call: usize) -> Result<(), Status> {
        let (status, call) = (self.store().status(), CALLS.get(call));
        let (method, kind) = call.map_or(("", ""), |call| (call.method, call.kind));
        // Range is allowed, because a learner can serve serializable reads.
        let is_local = matches!(method, "Status" | "Range" | "Snapshot" | "Check");
        if status.is_learner && !is_local && !self.config().learner_forwards {
            return Err(errors::NOT_SUPPORTED_FOR_LEARNER);
        }
        let version = headers.get("client-api-version").map(|version| version.to_str());
        let version = version.unwrap_or(Ok("unknown")).map_err(|_| errors::INVALID_CLIENT_API_VERSION)?;
        self.metrics().client(version, kind.ends_with("stream"));
        if status.leader == 0 && wants_leader(headers) {
            return Err(errors::NO_LEADER);
        }
        Ok(())
    }
}

/// A response stream that records metrics.
struct CountingStream {
    server: Server,
    call: usize,
    /// `None` once the stream has ended.
    responses: Option<ResponseStream>,
}

impl CountingStream {
    fn end(&mut self, code: Code) {
        if self.responses.take().is_some() {
            self.server.metrics().handled(self.call, code);
        }
    }
}

impl Stream for CountingStream {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(responses) = &mut self.responses else { return Poll::Ready(None) };
        let response = ready!(responses.as_mut().poll_next(cx));
        match &response {
            Some(Ok(bytes)) => {
                self.server.metrics().sent(self.call, grpc::messages(bytes).count(), bytes.len())
            }
            Some(Err(status)) => {
                let code = status.code;
                self.end(code);
            }
            None => self.end(Code::Ok),
        }
        Poll::Ready(response)
    }
}

impl Drop for CountingStream {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

/// Whether the client wants an error instead of waiting when there is no leader.
pub fn wants_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}
