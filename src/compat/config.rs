//! Configuration parsing and validation.

pub use crate::settings::{
    ArpConfig, Attributes, BalancerConfig, BfdSettings, BgpConfig, Capability, Checked, Class, Command, Config,
    Connect, DnsMode, Election, EtcdConfig, Facts, Failure, File, FilePassword, FileWords, Finding, GRACE_PERIOD,
    Given, HealthConfig, HealthTarget, Hops, LEAVING, Learned, LeaseConfig, LocalEnd, LogConfig, LogFormat, LogLevel,
    MemberConfig, MembersConfig, MetalConfig, MetalDevice, MetalProject, Mistakes, NamesConfig, Origin, Outage,
    OutageEstimate, PeerHost, PeerSettings, Place, PoolName, PrefixLengths, Provided, ProvidedPeer, ProviderConfig,
    ROUTER_SLACK, RawConfig, Redacted, Register, RouteKind, ServicesConfig, TableConfig, asn, attributes, check,
    compatibility, meant_by, outage_table, outages, password_files, password_rules, reference, schema,
    with_password_file, without_passwords,
};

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
