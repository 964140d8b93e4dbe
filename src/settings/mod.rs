//! Configuration parsing and validation. Returns a valid [`Config`] or all errors at once. Pure.
//!
//! There are two passes. Flags and variables, defined in [`options`], are collected in a [`RawConfig`] that records
//! each value's origin. [`check`] then converts it to a [`Config`] or a list of all errors.

mod bfd;
mod capabilities;
mod check;
mod egress;
mod fence;
mod file;
mod finding;
mod health;
pub(crate) mod hooks;
mod invisible;
mod items;
mod metal;
mod mpbgp;
mod option_keys;
pub(crate) mod options;
mod outages;
mod password;
mod peer;
mod provided;
mod quoting;
mod raw;
mod redacted;
mod reference;
mod reload;
mod scalar;
mod services;
pub(crate) mod shutdown;
#[cfg(test)]
pub(crate) mod testing;
mod types;
mod typo;

pub use crate::base::vip::Attributes;
pub(crate) use bfd::{INTERVALS as BFD_INTERVALS, MULTIPLIERS as BFD_MULTIPLIERS};
pub use capabilities::Capability;
pub(crate) use check::{Checked, is_valid_vip, virtual_ip};
pub use check::{Command, HostFacts, check};
pub(crate) use egress::{EgressConfig, KeepConnectionsConfig};
pub(crate) use fence::{FenceMode, OriginFence, OriginSetting};
pub use file::{File, FileOptions, Place, schema};
pub use finding::{ConfigErrors, Diagnostic};
pub(crate) use health::{HealthConfig, HealthTarget};
pub(crate) use invisible::describe_invisible;
pub use metal::{MetalConfig, MetalDevice, MetalProject};
pub(crate) use option_keys::check_community_limit;
pub(crate) use outages::outages;
pub use outages::{Failure, ROUTER_SLACK};
pub(crate) use outages::{advise_on_med, describe_outages, has_unelected_services};
pub(crate) use password::password_rules;
pub use password::{FilePassword, password_files};
pub use peer::asn;
pub use provided::{Provided, ProvidedPeer, ProviderConfig, RuntimeInputs};
pub(crate) use quoting::before_colon;
pub use raw::{Origin, RawConfig};
pub(crate) use redacted::map_passwords;
pub use redacted::{with_password_file, without_passwords};
pub use reference::{compatibility, reference};
pub(crate) use scalar::{go_bool, split_host_port};
pub(crate) use scalar::{is_dns_subdomain, is_interface_name, listed, shortened};
pub(crate) use services::ServicesConfig;
pub use services::{Class, Election, PoolName, PortFilter, attributes};
pub use shutdown::{GRACE_PERIOD, SHUTDOWN_ALLOWANCE};
pub(crate) use types::{ArpConfig, BgpConfig, Config, Priority};
pub use types::{
    BalancerConfig, DnsMode, EtcdConfig, LeaseConfig, LeaseStoreKind, LogConfig, LogFormat, LogLevel, MemberConfig,
    MembersConfig, NamesConfig, PrefixLengths, RouteKind, TableConfig,
};
pub(crate) use typo::distance;
pub use typo::intended_variable;

pub(crate) use crate::base::peer::PeerSettings;
pub use crate::base::peer::{BfdSettings, Connect, Hops, LocalEnd};
pub use crate::base::vip::PeerHost;

#[cfg(test)]
mod tests;
