//! What validation needs to know about the host.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use secrecy::SecretSlice;

use crate::options::{METAL_AUTH_TOKEN, METAL_KEY, METAL_KEY_FILE, METAL_PROJECT_ID, PROVIDER_CONFIG};
use crate::{Provided, RawConfig, password_files};

/// Why a file could not be read. The caller does the I/O, so it chooses the error type.
pub(crate) type ReadError = Box<dyn std::error::Error + Send + Sync>;

/// Information about the host, collected by the caller so that validation needs no I/O.
#[derive(Debug, Default)]
pub struct HostFacts {
    /// The host's name.
    pub host_name: Option<String>,
    /// The namespace of the pod's service account, if any.
    pub service_account_namespace: Option<String>,
    /// The content of each file of [`password_files`], or why it could not be read.
    pub password_files: BTreeMap<PathBuf, Result<SecretSlice<u8>, ReadError>>,
    /// The host's interface names. If `None`, names are not checked for existence.
    pub interfaces: Option<Vec<String>>,
    /// The host's known addresses.
    pub addresses: Vec<IpAddr>,
    /// The provider data. `None` without a provider, or until its data is complete.
    pub provided: Option<Provided>,
    /// The addresses of the VIP host names resolved so far.
    pub names: BTreeMap<String, Vec<IpAddr>>,
}

impl HostFacts {
    /// Placeholder facts for validating a configuration meant for another host. All named files and interfaces are
    /// assumed to exist.
    pub fn elsewhere(raw: &RawConfig) -> Self {
        // The placeholders agree with the other options, so that they cause no conflict warnings.
        let value_of = |spec| Some(raw.get(spec).text).filter(|text| !text.is_empty());
        let token = value_of(&METAL_KEY).or(value_of(&METAL_AUTH_TOKEN)).unwrap_or("token");
        let project = value_of(&METAL_PROJECT_ID).unwrap_or("00000000-0000-0000-0000-000000000000");

        let mut files = BTreeMap::new();
        for path in password_files(raw) {
            let name = path.to_str();
            let content = if name == value_of(&PROVIDER_CONFIG) {
                serde_json::json!({"apiKey": token, "projectId": project}).to_string()
            } else if name == value_of(&METAL_KEY_FILE) {
                token.to_owned()
            } else {
                "password".to_owned()
            };
            files.insert(path, Ok(content.into_bytes().into()));
        }
        Self { host_name: Some("node".to_owned()), password_files: files, ..Self::default() }
    }
}
