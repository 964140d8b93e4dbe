//! Run-time data that overrides the configured options: provider settings and Node labels.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use secrecy::{ExposeSecret as _, SecretString};

use super::MetalConfig;

/// A source of this node's BGP settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProviderConfig {
    /// The annotations of its Node object.
    Annotations {
        /// The annotation key prefix, without the slash.
        prefix: String,
    },
    /// The API of Equinix Metal.
    Metal(MetalConfig),
}

/// BGP settings from a provider. They take precedence over the file, flags and variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provided {
    /// The source's name in messages, such as "the annotations x/… of node n1".
    pub source: String,
    /// Our AS number, never 0. `None` keeps the configured one.
    pub local_as: Option<u32>,
    /// Our BGP Identifier, never zero. `None` keeps the configured or derived one.
    pub router_id: Option<Ipv4Addr>,
    /// The source address for peers of the same family. `None` keeps the configured one.
    pub source_ip: Option<IpAddr>,
    /// The peers, which replace the configured ones.
    pub peers: Vec<ProvidedPeer>,
}

/// One peer of a provider, at port 179.
#[derive(Clone, Debug)]
pub struct ProvidedPeer {
    /// The peer's address.
    pub address: IpAddr,
    /// Its AS number, never 0.
    pub asn: u32,
    /// The TCP-MD5 key, 1 to 80 bytes.
    pub password: Option<SecretString>,
    /// Whether the session is multihop.
    pub multihop: bool,
    /// The source address, if it differs from [`Provided::source_ip`].
    pub source_ip: Option<IpAddr>,
    /// The peer's name in messages.
    pub label: String,
}

impl PartialEq for ProvidedPeer {
    fn eq(&self, other: &Self) -> bool {
        let password = self.password.as_ref().map(|secret| secret.expose_secret());
        let other_password = other.password.as_ref().map(|secret| secret.expose_secret());

        self.address == other.address
            && self.asn == other.asn
            && self.multihop == other.multihop
            && self.source_ip == other.source_ip
            && self.label == other.label
            && password == other_password
    }
}

impl Eq for ProvidedPeer {}

/// The configuration inputs that are discovered at run time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuntimeInputs {
    /// The provider data. `None` until it is complete.
    pub provided: Option<Provided>,
    /// The Node's labels. `None` if they are not known yet or not needed.
    pub node_labels: Option<BTreeMap<String, String>>,
    /// The addresses of the VIP host names resolved so far.
    pub names: BTreeMap<String, Vec<IpAddr>>,
}
