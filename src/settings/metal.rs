//! Equinix Metal API settings.

use std::path::PathBuf;

use secrecy::{ExposeSecret as _, SecretString};

/// The API connection settings and this node's device.
#[derive(Clone, Debug)]
pub struct MetalConfig {
    /// The HTTPS base URL, without a trailing slash.
    pub api: String,
    /// The token: printable ASCII.
    pub token: SecretString,
    /// The project.
    pub project: MetalProject,
    /// This node's device.
    pub device: MetalDevice,
    /// An additional CA certificate file for the API.
    pub authority: Option<PathBuf>,
}

/// A project, by ID or name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetalProject {
    /// A UUID.
    Id(String),
    /// The project name.
    Name(String),
}

/// A device, by ID or host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetalDevice {
    /// A UUID.
    Id(String),
    /// The lowercase host names to match. Never empty.
    Names(Vec<String>),
}

impl PartialEq for MetalConfig {
    fn eq(&self, other: &Self) -> bool {
        let Self { api, token, project, device, authority } = self;
        *api == other.api
            && *project == other.project
            && *device == other.device
            && *authority == other.authority
            && token.expose_secret() == other.token.expose_secret()
    }
}

impl Eq for MetalConfig {}
