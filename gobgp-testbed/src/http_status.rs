//! HTTP status codes (RFC 9110 §15).

pub(crate) const OK: u16 = 200;
pub(crate) const CREATED: u16 = 201;
pub(crate) const ACCEPTED: u16 = 202;
pub(crate) const NO_CONTENT: u16 = 204;
pub(crate) const UNAUTHORIZED: u16 = 401;
pub(crate) const NOT_FOUND: u16 = 404;
pub(crate) const CONFLICT: u16 = 409;
pub(crate) const UNPROCESSABLE_CONTENT: u16 = 422;
pub(crate) const TOO_MANY_REQUESTS: u16 = 429;
pub(crate) const INTERNAL_SERVER_ERROR: u16 = 500;
pub(crate) const SERVICE_UNAVAILABLE: u16 = 503;
