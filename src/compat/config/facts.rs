//! The released form of the host facts, in which the error of a password file is text.
//!
//! Preserves `vipcast::config::Facts`, and converts it to `settings::HostFacts`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use secrecy::SecretSlice;

use crate::compat::convert::Released;
use crate::settings::{self, Provided, RawConfig};

/// Information about the host, collected by the caller so that validation needs no I/O.
#[derive(Debug, Default)]
pub struct HostFacts {
    /// The host's name.
    pub host_name: Option<String>,
    /// The namespace of the pod's service account, if any.
    pub service_account_namespace: Option<String>,
    /// The content of each file of [`super::password_files`], or why it could not be read.
    pub password_files: BTreeMap<PathBuf, Result<SecretSlice<u8>, String>>,
    /// The host's interface names. If `None`, names are not checked for existence.
    pub interfaces: Option<Vec<String>>,
    /// The host's known addresses.
    pub addresses: Vec<IpAddr>,
    /// The provider data. `None` without a provider, or until its data is complete.
    pub provided: Option<Provided>,
    /// This node's labels; `None`: not known.
    pub node_labels: Option<BTreeMap<String, String>>,
    /// The addresses of the VIP host names resolved so far.
    pub names: BTreeMap<String, Vec<IpAddr>>,
}

impl HostFacts {
    /// Placeholder facts for validating a configuration meant for another host. All named files and interfaces are
    /// assumed to exist.
    #[must_use]
    pub fn elsewhere(raw: &RawConfig) -> Self {
        Self::from_internal(&settings::HostFacts::elsewhere(raw))
    }
}

impl Released for HostFacts {
    type Internal = settings::HostFacts;

    fn to_internal(&self) -> Self::Internal {
        let mut password_files = BTreeMap::new();
        for (path, content) in &self.password_files {
            let content = content.as_ref().cloned().map_err(|reason| reason.as_str().into());
            password_files.insert(path.clone(), content);
        }
        settings::HostFacts {
            host_name: self.host_name.clone(),
            service_account_namespace: self.service_account_namespace.clone(),
            password_files,
            interfaces: self.interfaces.clone(),
            addresses: self.addresses.clone(),
            provided: self.provided.clone(),
            node_labels: self.node_labels.clone(),
            names: self.names.clone(),
        }
    }

    fn from_internal(internal: &Self::Internal) -> Self {
        let mut password_files = BTreeMap::new();
        for (path, content) in &internal.password_files {
            let content = content.as_ref().cloned().map_err(ToString::to_string);
            password_files.insert(path.clone(), content);
        }
        Self {
            host_name: internal.host_name.clone(),
            service_account_namespace: internal.service_account_namespace.clone(),
            password_files,
            interfaces: internal.interfaces.clone(),
            addresses: internal.addresses.clone(),
            provided: internal.provided.clone(),
            node_labels: internal.node_labels.clone(),
            names: internal.names.clone(),
        }
    }
}
