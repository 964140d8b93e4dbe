//! The phrases by which an error says that a server has rejected credentials.
//!
//! Errors are published only as text, and the exit for a replaced file depends on these phrases. The code that writes
//! such an error and the code that recognises it therefore share them.

/// An API server has answered with 401.
pub(crate) const API_UNAUTHORIZED: &str = "authentication failed";
/// An API server has answered with 403. Its reason and a closing parenthesis follow.
pub(crate) const API_FORBIDDEN: &str = "not permitted (403";
/// An API server has refused a health check, also with the kubeconfig's credentials.
pub(crate) const HEALTH_CHECK_DENIED: &str = "grant it to the kubeconfig's user";
/// etcd has denied access to the user of the client certificate.
pub(crate) const ETCD_USER_DENIED: &str = "the Common Name of --etcdCert must be an etcd user";
/// A BGP peer has ignored both signed and unsigned SYNs.
pub(crate) const PASSWORD_MISMATCH: &str = "password mismatch";
/// Equinix Metal's API has answered with 401.
pub(crate) const METAL_TOKEN_REJECTED: &str = "the API rejected the token";

/// A hook's server has answered with this status.
pub(crate) fn hook_status(status: impl std::fmt::Display) -> String {
    format!("HTTP {status}")
}
