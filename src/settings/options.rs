//! The option table. One row declares an option's flag, variables, default, range, file keys and reload class (see
//! [`Declaration`]). Parsing, both file formats, the JSON schema, help, completions, the reference pages and reloads
//! are derived from it.
//!
//! It lists every current and former kube-vip flag and variable with its [`support`] status.

mod announce;
mod balancer;
mod bgp;
mod control_plane;
mod declaration;
mod election;
mod health;
mod hooks;
mod ignored;
mod logging;
mod metal;
mod node;
mod reload;
mod services;
mod set;
mod support;

pub use announce::*;
pub use balancer::*;
pub use bgp::*;
pub use control_plane::*;
use declaration::Declaration;
pub(super) use declaration::{NumberRange, Row, Rules, Tolerated};
pub use election::*;
pub use health::*;
pub use hooks::*;
pub use ignored::*;
pub use logging::*;
pub use metal::*;
pub use node::*;
pub use services::*;
pub use set::{HIDDEN, SetOption, SetOptions, without_secrets, without_url_secrets};
pub use support::Support;
pub(crate) use support::{KubeVipVersions, Mode};

/// What a value looks like on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `--x`, `--x=false`; never `--x false`.
    Switch,
    /// One value.
    Value,
    /// Several values, separated by commas or given by repeating the flag.
    List,
    /// One value that is never shown.
    Secret,
    /// Values that hold passwords and are never shown whole.
    SecretList,
}

impl Kind {
    /// Whether values of this kind stay out of every message.
    #[must_use]
    pub const fn is_secret(self) -> bool {
        matches!(self, Self::Secret | Self::SecretList)
    }

    /// Whether repeating the flag appends values. Otherwise the last value wins.
    #[must_use]
    pub(crate) const fn is_list(self) -> bool {
        matches!(self, Self::List | Self::SecretList)
    }
}

/// The headings of `--help` and of the reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// The VIPs.
    Vip,
    /// BGP mode.
    Bgp,
    /// ARP mode.
    Arp,
    /// Routing-table mode.
    Table,
    /// Services of type LoadBalancer.
    Services,
    /// Leader election.
    Election,
    /// Load balancers.
    Balancer,
    /// The health check.
    Health,
    /// Hooks.
    Hooks,
    /// The node's identity and Kubernetes API access.
    Node,
    /// Equinix Metal.
    Metal,
    /// Logs.
    Log,
    /// kube-vip options that are unsupported or have no effect.
    KubeVip,
}

impl Group {
    /// All groups, in display order.
    pub const ALL: [Self; 13] = [
        Self::Vip,
        Self::Bgp,
        Self::Arp,
        Self::Table,
        Self::Services,
        Self::Election,
        Self::Balancer,
        Self::Health,
        Self::Hooks,
        Self::Node,
        Self::Metal,
        Self::Log,
        Self::KubeVip,
    ];

    /// The heading.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::Vip => "Virtual IP",
            Self::Bgp => "BGP",
            Self::Arp => "ARP and NDP",
            Self::Table => "Routing table",
            Self::Services => "Services of type LoadBalancer",
            Self::Election => "Leader election",
            Self::Balancer => "Load balancer",
            Self::Health => "Health check",
            Self::Hooks => "Hooks",
            Self::Node => "Node and Kubernetes",
            Self::Metal => "Equinix Metal, formerly Packet",
            Self::Log => "Logs",
            Self::KubeVip => "Unsupported kube-vip features",
        }
    }
}

/// One option.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The option's identifier: the flag without `--`, or the variable if there is no flag.
    pub flag: &'static str,
    /// Whether the flag is global. Otherwise the option is only a variable or a subcommand's flag.
    pub is_flag: bool,
    /// Its shorthand.
    pub short: Option<char>,
    /// Alternative flag names from kube-vip's documentation or older versions.
    pub aliases: &'static [&'static str],
    /// Subcommand-specific flags, as (subcommand, name). A single letter is a shorthand.
    pub local: &'static [(&'static str, &'static str)],
    /// The environment variables, in order of precedence.
    pub variables: &'static [&'static str],
    /// The kind of value.
    pub kind: Kind,
    /// The value's placeholder in `--help`.
    pub value: &'static str,
    /// The default value, or empty.
    pub default: &'static str,
    /// A one-line description.
    pub help: &'static str,
    /// The heading in `--help`.
    pub group: Group,
    /// The support status.
    pub support: Support,
    /// Which versions of kube-vip have it.
    pub(crate) kube_vip_versions: KubeVipVersions,
    /// What is different from kube-vip, or empty.
    pub(crate) differs: &'static str,
}

impl Spec {
    /// How the option is parsed and reloaded, and its file keys.
    pub(super) fn rules(&self) -> &'static Rules {
        let row = rows().find(|row| row.spec.flag == self.flag);
        row.map_or(&Rules::NONE, |row| &row.rules)
    }

    /// The values of an enumerated option, for shell completion. Empty for any other.
    pub fn choices(&self) -> &'static [&'static str] {
        match self.rules() {
            Rules { file_type: Some(crate::file::ValueType::Keyword(keywords)), .. } => keywords,
            rules => rules.choices,
        }
    }

    /// Whether vipcast implements the option.
    pub(super) const fn is_supported(&self) -> bool {
        matches!(self.support, Support::Supported)
    }

    /// Whether only vipcast has the option.
    pub(super) const fn is_extension(&self) -> bool {
        matches!(self.kube_vip_versions, KubeVipVersions::Extension)
    }

    /// Whether this is one of `specs`.
    pub fn is_one_of(&self, specs: &[&Self]) -> bool {
        specs.iter().any(|other| other.flag == self.flag)
    }

    /// The option's primary name in messages.
    #[must_use]
    pub(crate) fn name(&self) -> String {
        if self.is_flag || self.variables.is_empty() { format!("--{}", self.flag) } else { self.flag.to_owned() }
    }

    /// Whether the option appears in `--help` and `docs/configuration.md`. `vipcast reference compatibility` lists the
    /// others.
    #[must_use]
    pub const fn is_shown(&self) -> bool {
        matches!(self.support, Support::Supported | Support::EnablesUnsupported(_))
    }
}

/// Defines a [`Spec`] static for each row, and a table that pairs them with their [`Rules`].
///
/// ```text
/// options! { TABLE_NAME:
///     Group {
///         NAME = value("flag", &["variable"], "PLACEHOLDER", "help").default("1").restart_if(..);
///     }
/// }
/// ```
///
/// The right-hand side is a constructor of [`Declaration`] without its `group` argument, followed by its setters.
/// It is evaluated twice, because the `Spec` must be a static of its own for the row and the validators to refer to.
macro_rules! options {
    (
        $table:ident:
        $($group:ident {
            $($name:ident = $kind:ident($($arg:expr),* $(,)?) $(.$set:ident($($val:expr),* $(,)?))*;)*
        })*
    ) => {
        use super::{Declaration, Group, Row, Spec};

        $($(pub static $name: Spec = Declaration::$kind(Group::$group, $($arg),*)$(.$set($($val),*))*.spec;)*)*

        /// All options in this table.
        pub(super) static $table: &[Row] = &[$($(
            Row { spec: &$name, rules: Declaration::$kind(Group::$group, $($arg),*)$(.$set($($val),*))*.into_rules() }
        ),*),*];
    };
}
use options;

/// The tables, each in a file of its own.
static TABLES: [&[Row]; 12] = [
    CONTROL_PLANE_ROWS,
    ELECTION_ROWS,
    HEALTH_ROWS,
    NODE_ROWS,
    METAL_ROWS,
    LOG_ROWS,
    HOOK_ROWS,
    BGP_ROWS,
    ANNOUNCE_ROWS,
    SERVICE_ROWS,
    BALANCER_ROWS,
    IGNORED_ROWS,
];

/// All options.
pub static OPTIONS: &[&Spec] = &ALL;

/// All options with their rules, in the order of [`OPTIONS`].
pub(super) fn rows() -> impl Iterator<Item = &'static Row> {
    TABLES.into_iter().flatten()
}

/// Finds an option by flag, alias or variable name. Names are unique.
#[must_use]
pub fn named(name: &str) -> Option<&'static Spec> {
    let mut specs = OPTIONS.iter().copied();
    specs.find(|spec| spec.flag == name || spec.aliases.contains(&name) || spec.variables.contains(&name))
}

/// The array behind [`OPTIONS`].
static ALL: [&Spec; count_rows(&TABLES)] = concatenate(&TABLES);

/// The total number of rows.
const fn count_rows(mut tables: &[&[Row]]) -> usize {
    let mut count = 0;
    while let Some((table, rest)) = tables.split_first() {
        count += table.len();
        tables = rest;
    }
    count
}

/// Concatenates the tables at compile time, when iterators are not available.
#[expect(clippy::indexing_slicing, reason = "the compiler evaluates it")]
const fn concatenate<const N: usize>(mut tables: &[&[Row]]) -> [&'static Spec; N] {
    // `ADDRESS` is only a placeholder: every element is overwritten.
    let mut specs = [&ADDRESS; N];
    let mut filled = 0;
    while let Some((table, rest)) = tables.split_first() {
        let mut row = 0;
        while row < table.len() {
            specs[filled] = table[row].spec;
            filled += 1;
            row += 1;
        }
        tables = rest;
    }
    specs
}
