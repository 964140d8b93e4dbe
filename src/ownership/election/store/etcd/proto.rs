//! The messages and fields of etcd's v3 API (`etcdserverpb`, `mvccpb`) that the lease store uses.
//!
//! They are declared in Rust so that the build needs no `protoc`. A `oneof` appears as optional fields, which have the
//! same encoding.

use prost::Message;

// Values of etcd's enum `Compare.CompareResult`.
const EQUAL: i32 = 0;
const LESS: i32 = 2;

// Values of `Compare.CompareTarget`.
const CREATE: i32 = 1;
const MOD: i32 = 2;
const LEASE: i32 = 4;

/// The value of `Event.EventType` for a deleted key.
pub(crate) const DELETE: i32 = 1;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ResponseHeader {
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
    #[prost(int64, tag = "2")]
    pub(crate) create_revision: i64,
    #[prost(int64, tag = "3")]
    pub(crate) mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    pub(crate) value: Vec<u8>,
    #[prost(int64, tag = "6")]
    pub(crate) lease: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) range_end: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeResponse {
    #[prost(message, required, tag = "1")]
    pub(crate) header: ResponseHeader,
    #[prost(message, repeated, tag = "2")]
    pub(crate) kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) value: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub(crate) lease: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct DeleteRangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RequestOp {
    #[prost(message, optional, tag = "1")]
    pub(crate) request_range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    pub(crate) request_put: Option<PutRequest>,
    #[prost(message, optional, tag = "3")]
    pub(crate) request_delete_range: Option<DeleteRangeRequest>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    pub(crate) response_range: Option<RangeResponse>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Compare {
    #[prost(int32, tag = "1")]
    pub(crate) result: i32,
    #[prost(int32, tag = "2")]
    pub(crate) target: i32,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) key: Vec<u8>,
    #[prost(int64, optional, tag = "5")]
    pub(crate) create_revision: Option<i64>,
    #[prost(int64, optional, tag = "6")]
    pub(crate) mod_revision: Option<i64>,
    #[prost(int64, optional, tag = "8")]
    pub(crate) lease: Option<i64>,
    #[prost(bytes = "vec", tag = "64")]
    pub(crate) range_end: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub(crate) compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) failure: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TxnResponse {
    #[prost(message, required, tag = "1")]
    pub(crate) header: ResponseHeader,
    #[prost(bool, tag = "2")]
    pub(crate) succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    pub(crate) responses: Vec<ResponseOp>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WatchRequest {
    #[prost(message, required, tag = "1")]
    pub(crate) create_request: WatchCreateRequest,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub(crate) start_revision: i64,
    #[prost(bool, tag = "6")]
    pub(crate) prev_kv: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WatchResponse {
    #[prost(bool, tag = "4")]
    pub(crate) canceled: bool,
    #[prost(int64, tag = "5")]
    pub(crate) compact_revision: i64,
    #[prost(string, tag = "6")]
    pub(crate) cancel_reason: String,
    #[prost(message, repeated, tag = "11")]
    pub(crate) events: Vec<Event>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Event {
    #[prost(int32, tag = "1")]
    pub(crate) r#type: i32,
    #[prost(message, required, tag = "2")]
    pub(crate) kv: KeyValue,
    #[prost(message, optional, tag = "3")]
    pub(crate) prev_kv: Option<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseGrantRequest {
    #[prost(int64, tag = "1")]
    pub(crate) ttl: i64,
    #[prost(int64, tag = "2")]
    pub(crate) id: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseKeepAliveRequest {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseKeepAliveResponse {
    #[prost(int64, tag = "3")]
    pub(crate) ttl: i64,
}

impl RangeRequest {
    pub(crate) fn single(key: &str) -> Self {
        Self { key: key.into(), range_end: Vec::new() }
    }

    /// All keys that start with `directory` and a slash. `0` is the byte after `/`.
    pub(crate) fn under(directory: &str) -> Self {
        Self { key: format!("{directory}/").into(), range_end: format!("{directory}0").into() }
    }
}

impl RequestOp {
    pub(crate) fn range(range: RangeRequest) -> Self {
        Self { request_range: Some(range), ..Self::default() }
    }

    /// The key expires with the etcd lease `lease`, if one is given.
    pub(crate) fn put(key: &str, value: &str, lease: Option<i64>) -> Self {
        let put = PutRequest { key: key.into(), value: value.into(), lease: lease.unwrap_or_default() };
        Self { request_put: Some(put), ..Self::default() }
    }

    pub(crate) fn delete(key: &str) -> Self {
        Self { request_delete_range: Some(DeleteRangeRequest { key: key.into() }), ..Self::default() }
    }
}

impl Compare {
    /// The key was last modified at `revision`. A missing key has revision 0.
    pub(crate) fn modified_at(key: &str, revision: i64) -> Self {
        Self { result: EQUAL, target: MOD, key: key.into(), mod_revision: Some(revision), ..Self::default() }
    }

    /// The key exists and is attached to the etcd lease `lease`.
    pub(crate) fn attached_to(key: &str, lease: i64) -> Self {
        Self { result: EQUAL, target: LEASE, key: key.into(), lease: Some(lease), ..Self::default() }
    }

    /// Every key in the range was created before `revision`.
    pub(crate) fn created_before(RangeRequest { key, range_end }: RangeRequest, revision: i64) -> Self {
        Self { result: LESS, target: CREATE, key, range_end, create_revision: Some(revision), ..Self::default() }
    }
}
