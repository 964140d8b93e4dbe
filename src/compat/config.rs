//! Configuration parsing and validation.
//!
//! Preserves the released `vipcast::config`. It re-exports `settings` under the released names, and converts
//! [`Config`], [`Facts`] and errors that were released as text.

mod facts;
mod health;
mod validated;

use std::collections::BTreeMap;

pub use facts::HostFacts as Facts;
pub use health::{HealthConfig, HealthTarget};
pub use validated::{ArpConfig, Checked, Config, ServicesConfig};

pub use super::bgp::settings::{BgpConfig, PeerSettings};
use super::convert::Released as _;
use crate::settings;
pub use crate::settings::{
    Attributes, BalancerConfig, BfdSettings, Capability, Class, Command, ConfigErrors as Mistakes, Connect, DnsMode,
    Election, EtcdConfig, Failure, File, FileOptions as FileWords, FilePassword, Finding, GRACE_PERIOD, Hops,
    LeaseConfig, LeaseStoreKind as Register, LocalEnd, LogConfig, LogFormat, LogLevel, MemberConfig, MembersConfig,
    MetalConfig, MetalDevice, MetalProject, NamesConfig, OptionValue as Given, Origin, Outage, OutageEstimate,
    PeerHost, Place, PoolName, PrefixLengths, Provided, ProvidedPeer, ProviderConfig, ROUTER_SLACK, RawConfig,
    Redacted, RouteKind, RuntimeInputs as Learned, SHUTDOWN_ALLOWANCE as LEAVING, TableConfig, asn, attributes,
    compatibility, intended_variable as meant_by, outage_table, password_files, reference, schema, with_password_file,
    without_passwords,
};

/// Validates raw options and builds the configuration.
///
/// # Errors
/// All errors, each with the option's names, its value and the expected form. Passwords are never included.
pub fn check(raw: &RawConfig, command: Command, facts: &Facts) -> Result<Checked, Mistakes> {
    let checked = settings::check(raw, command, &facts.to_internal())?;
    Ok(Checked::from_internal(&checked))
}

/// The estimates without heartbeats and holdover, for the applicable failures, in the order of [`Failure`]'s variants.
#[must_use]
pub fn outages(config: &Config) -> Vec<OutageEstimate> {
    settings::outages(&config.to_internal())
}

/// Validates a TCP-MD5 key: at most 80 bytes (`TCP_MD5SIG_MAXKEYLEN`), without NUL. Empty means no key.
///
/// # Errors
/// If the key is invalid. The message never quotes it.
pub fn password_rules(bytes: &[u8]) -> Result<(), String> {
    settings::password_rules(bytes).map_err(|error| error.to_string())
}

impl FilePassword {
    /// Reads the content of a file; one line break at its end is not part of the password.
    ///
    /// # Errors
    /// If the password is invalid. The text follows the file name and a colon, and never quotes the content.
    pub fn read(content: &[u8]) -> Result<Self, String> {
        Self::parse(content).map_err(|error| error.to_string())
    }
}

impl File {
    /// The option values and errors for a node with the given lowercase name and labels. Overrides that select labels
    /// are skipped if `labels` is `None`.
    #[must_use]
    pub fn words(&self, node: &str, labels: Option<&BTreeMap<String, String>>) -> FileWords {
        self.options_for(node, labels)
    }
}

impl LeaseConfig {
    /// The timeout of one request to the lease store. As in client-go, it is now the whole renew deadline.
    #[doc(hidden)]
    #[deprecated(note = "use `renew_deadline`")]
    #[must_use]
    pub fn attempt_limit(&self) -> std::time::Duration {
        self.renew_deadline
    }
}

/// The option table.
pub mod options {
    pub use crate::settings::options::{Class, Group, Kind, Life, Mode, OPTIONS, Spec, named};
}

#[doc(hidden)]
#[deprecated(note = "use `BfdSettings`")]
pub type BfdConfig = BfdSettings;

#[doc(hidden)]
#[deprecated(note = "use `PeerSettings`")]
pub type PeerConfig = PeerSettings;

#[doc(hidden)]
#[deprecated(note = "use `OutageEstimate`")]
pub type Prospect = OutageEstimate;

#[doc(hidden)]
#[deprecated(note = "use `LocalEnd`")]
pub type Source = LocalEnd;

#[doc(hidden)]
#[deprecated(note = "use `Redacted`")]
pub type Withheld = Redacted;

#[doc(hidden)]
#[deprecated(note = "use `outages`")]
pub fn outlook(config: &Config) -> Vec<OutageEstimate> {
    outages(config)
}

#[doc(hidden)]
#[deprecated(note = "use `outage_table`")]
pub fn outlook_table(rows: &[OutageEstimate]) -> String {
    outage_table(rows, true)
}
