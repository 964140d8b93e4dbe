//! etcd's gRPC methods on one connection, and the translation of their errors into advice for the operator.
//!
//! Some causes arrive only as a text of etcd or rustls. They are classified here, and become an [`EtcdError`].

use std::error::Error;

use futures::FutureExt as _;
use http::uri::PathAndQuery;
use http::{Response, StatusCode, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use prost::Message;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::proto::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest, RangeResponse, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use vipcast_base::call::CallError;
use vipcast_base::findings::AuthFailure;
use vipcast_base::message;
use vipcast_integrations::http::tls_failure;

/// Why a request to etcd has failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EtcdError {
    /// The endpoint does not serve gRPC, which no retry can fix.
    #[error(
        "the endpoint serves only HTTP (etcd's --listen-client-http-urls port, or a proxy), but the election requires \
         gRPC; set --etcdEndpoints to etcd's --listen-client-urls"
    )]
    HttpOnly,
    /// The HTTP/2 connection itself has failed.
    #[error(
        "{0}; if this persists, check --etcdCert and that --etcdEndpoints names etcd's --listen-client-urls, not \
         --listen-client-http-urls"
    )]
    Http2(String),
    /// A failure that any lease store can have.
    #[error(transparent)]
    Call(#[from] CallError),
}

impl From<EtcdError> for CallError {
    fn from(error: EtcdError) -> Self {
        match error {
            EtcdError::HttpOnly | EtcdError::Http2(_) => Self::unavailable(error.to_string()),
            EtcdError::Call(error) => error,
        }
    }
}

/// An open connection.
#[derive(Clone)]
pub(crate) struct Client {
    /// The endpoint's URL, which gRPC needs for the `:scheme` and `:authority` headers.
    origin: Uri,
    sender: SendRequest<Body>,
}

impl Client {
    pub(super) const fn new(origin: Uri, sender: SendRequest<Body>) -> Self {
        Self { origin, sender }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, EtcdError> {
        self.unary("/etcdserverpb.KV/Range", request).await.map_err(call_error)
    }

    pub(crate) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, EtcdError> {
        self.unary("/etcdserverpb.KV/Txn", request).await.map_err(call_error)
    }

    /// Opens a watch. etcd keeps it open after the client has closed its side of the stream.
    pub(super) async fn watch(
        &self,
        create_request: WatchCreateRequest,
    ) -> Result<Streaming<WatchResponse>, EtcdError> {
        self.stream("/etcdserverpb.Watch/Watch", WatchRequest { create_request }).await.map_err(call_error)
    }

    /// Restarts the TTL of the etcd lease `id`, and grants the lease if it does not exist.
    pub(crate) async fn keep_alive(&self, id: i64, ttl: i64) -> Result<(), EtcdError> {
        let response: LeaseKeepAliveResponse =
            self.unary("/etcdserverpb.Lease/LeaseKeepAlive", LeaseKeepAliveRequest { id }).await.map_err(call_error)?;
        // etcd answers with a TTL of zero if the lease does not exist.
        if response.ttl > 0 {
            return Ok(());
        }
        match self.unary("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { ttl, id }).await {
            // A hedged copy of this request has just granted it.
            Err(status) if status.code() == Code::FailedPrecondition => Ok(()),
            result => result.map_err(call_error),
        }
    }

    /// Calls a method, and returns its first response.
    async fn unary<R>(&self, method: &'static str, request: impl Message + 'static) -> Result<R, Status>
    where
        R: Message + Default + 'static,
    {
        let mut responses = self.stream(method, request).await?;
        let response = responses.message().await?;
        // gRPC sends the call's status in the trailers.
        responses.trailers().await?;
        response.ok_or_else(|| Status::internal("empty response"))
    }

    /// Calls a method with one request, and returns the stream of responses.
    async fn stream<R>(&self, method: &'static str, request: impl Message + 'static) -> Result<Streaming<R>, Status>
    where
        R: Message + Default + 'static,
    {
        let mut sender = self.sender.clone();
        let service = tower::service_fn(move |request| sender.send_request(request).map(require_grpc));
        let mut request = Request::new(request);
        // A member without a Raft leader then fails requests and cancels watches instead of stalling them.
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        let mut grpc = Grpc::with_origin(service, self.origin.clone());
        let response = grpc.server_streaming(request, PathAndQuery::from_static(method), ProstCodec::default()).await?;
        Ok(response.into_inner())
    }
}

/// Rejects the 404 page of an HTTP server, which tonic would decode as a corrupt message.
fn require_grpc(response: hyper::Result<Response<Incoming>>) -> Result<Response<Incoming>, Status> {
    match response {
        Ok(response) if response.status() == StatusCode::NOT_FOUND => {
            Err(Status::from_error(Box::new(EtcdError::HttpOnly)))
        }
        response => response.map_err(|error| Status::from_error(Box::new(error))),
    }
}

/// Converts a gRPC status, and adds the remedy for common misconfigurations.
pub(super) fn call_error(status: Status) -> EtcdError {
    // Only a status that was created on the client has a source.
    if let Some(source) = status.source() {
        return transport_error(source);
    }

    let message = status.message();
    // With authentication on, etcd reports an empty user name if the request carries no user.
    if status.code() == Code::PermissionDenied || message.contains("user name is empty") {
        let text = format!(
            "{message}; the Common Name of --etcdCert must be an etcd user with access to the prefixes that \
             `vipcast check` lists"
        );
        let denial = message::Message::plain(text).with_auth_failure(Some(AuthFailure::EtcdUser));
        return CallError::forbidden(denial).into();
    }
    if status.code() == Code::Unimplemented {
        return CallError::unavailable(format!(
            "{message}; set --etcdEndpoints to etcd's --listen-client-urls, which serve gRPC"
        ))
        .into();
    }
    CallError::unavailable(message).into()
}

/// Reports the innermost cause of `error`, and the options to check for common misconfigurations.
pub(super) fn transport_error(error: &(dyn Error + 'static)) -> EtcdError {
    if matches!(error.downcast_ref(), Some(EtcdError::HttpOnly)) {
        return EtcdError::HttpOnly;
    }
    let chain = std::iter::successors(Some(error), |&error| error.source());
    let cause = chain.last().unwrap_or(error).to_string();
    // The server has refused HTTP/2 in the TLS handshake (ALPN).
    if cause.contains("NoApplicationProtocol") {
        return EtcdError::HttpOnly;
    }

    let remedy = if cause.contains("peer certificate") {
        "; etcd's certificate must be signed by --etcdCACert and name the host in --etcdEndpoints"
    } else if cause.contains("fatal alert") {
        "; check that etcd accepts the client certificate in --etcdCert"
    } else if error.is::<hyper::Error>() {
        return EtcdError::Http2(cause);
    } else {
        ""
    };
    let message = message::Message::plain(format!("{cause}{remedy}"));
    CallError::unavailable(message.with_auth_failure(tls_failure(&cause))).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_or_an_alert_names_the_credentials() {
        let broken = |text| Status::from_error(Box::new(std::io::Error::other(text)));
        for (status, expected) in [
            (Status::permission_denied("etcdserver: permission denied"), Some(AuthFailure::EtcdUser)),
            (Status::invalid_argument("etcdserver: user name is empty"), Some(AuthFailure::EtcdUser)),
            (broken("received fatal alert: UnknownCA"), Some(AuthFailure::CertificateAlert)),
            (broken("invalid peer certificate: UnknownIssuer"), Some(AuthFailure::UnknownCa)),
            (broken("connection reset"), None),
            (Status::unavailable("etcdserver: no leader"), None),
        ] {
            let error = CallError::from(call_error(status));
            assert_eq!(error.message().auth_failure, expected, "{error}");
        }
    }

    #[test]
    fn a_cause_is_recognized_by_its_type_and_not_by_its_text() {
        assert_eq!(call_error(Status::from_error(Box::new(EtcdError::HttpOnly))), EtcdError::HttpOnly);
        let text = EtcdError::HttpOnly.to_string();
        assert_eq!(call_error(Status::unavailable(text.clone())), EtcdError::Call(CallError::unavailable(text)));
    }
}
