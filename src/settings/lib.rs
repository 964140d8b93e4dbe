//! Parses and validates the configuration. Returns a valid [`Config`] or all errors at once.
//!
//! There are two passes. Flags and variables, defined in [`options`], are collected in a [`RawConfig`] that records
//! each value's origin. [`check()`] then converts it to a [`Config`] or a list of all errors.
//!
//! It reads no file, variable or command line; `vipcast` passes them in. Pure.

mod bfd;
mod capabilities;
mod check;
mod egress;
mod fence;
mod file;
mod finding;
mod health;
pub mod hooks;
mod invisible;
mod items;
mod metal;
mod mpbgp;
mod option_keys;
pub mod options;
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
pub mod shutdown;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod types;
mod typo;

pub use bfd::{INTERVALS as BFD_INTERVALS, MULTIPLIERS as BFD_MULTIPLIERS};
pub use capabilities::Capability;
pub use check::{Checked, is_valid_vip, virtual_ip};
pub use check::{Command, HostFacts, check};
pub use egress::{EgressConfig, KeepConnectionsConfig};
pub use fence::{FenceMode, OriginFence, OriginSetting};
pub use file::{File, Target, schema};
pub(crate) use file::{FileOptions, Place};
pub use finding::{ConfigErrors, Diagnostic};
pub use health::{HealthConfig, HealthTarget};
pub use invisible::describe_invisible;
pub use metal::{MetalConfig, MetalDevice, MetalProject};
pub use option_keys::check_community_limit;
pub(crate) use outages::Failure;
pub use outages::ROUTER_SLACK;
pub(crate) use outages::outages;
pub use outages::{advise_on_med, describe_outages, has_unelected_services};
pub use password::password_rules;
pub use password::{FilePassword, password_files};
pub use peer::asn;
pub use provided::{Provided, ProvidedPeer, ProviderConfig, RuntimeInputs};
pub use quoting::before_colon;
pub use raw::{Origin, RawConfig};
pub use redacted::map_passwords;
pub use redacted::{with_password_file, without_passwords};
pub use reference::{compatibility, reference};
pub use scalar::{go_bool, split_host_port};
pub use scalar::{is_dns_subdomain, is_interface_name, listed, shortened};
pub use services::ServicesConfig;
pub use services::{Class, Election, PoolName, PortFilter, attributes};
pub use shutdown::{GRACE_PERIOD, SHUTDOWN_ALLOWANCE};
pub(crate) use types::ArpConfig;
pub use types::{
    BalancerConfig, DnsMode, EtcdConfig, LeaseConfig, LeaseStoreKind, LogConfig, LogFormat, LogLevel, MemberConfig,
    MembersConfig, NamesConfig, RouteKind,
};
pub use types::{BgpConfig, Config, Priority};
pub(crate) use types::{PrefixLengths, TableConfig};
pub use typo::distance;
pub use typo::intended_variable;
pub(crate) use vipcast_base::vip::Attributes;

pub use vipcast_base::peer::Connect;
pub use vipcast_base::peer::PeerSettings;
pub(crate) use vipcast_base::peer::{BfdSettings, Hops, LocalEnd};
pub use vipcast_base::vip::PeerHost;

#[cfg(test)]
mod tests;
