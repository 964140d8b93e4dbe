//! Preserves the released `vipcast::kube::Etcd`, which its deprecated `endpoints` converts to the daemon's
//! `EtcdConfig`.

use std::path::PathBuf;

/// etcd's endpoints and the certificate files for them.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Etcd {
    /// The client URLs.
    pub urls: Vec<String>,
    /// The CA certificate. `None` uses the system's CAs.
    pub authority: Option<PathBuf>,
    /// The client certificate and its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
}
