//! The option table. Flags, environment variables, help, completions and the reference pages are generated from it.
//!
//! It lists every current and former kube-vip flag and variable with its support status ([`Class`]).

mod announce;
mod balancer;
mod bgp;
mod control_plane;
mod hooks;
mod ignored;
mod services;

pub(crate) use announce::*;
pub(crate) use balancer::*;
pub(crate) use bgp::*;
pub(crate) use control_plane::*;
pub(crate) use hooks::*;
pub(crate) use ignored::*;
pub(crate) use services::*;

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
    pub const fn is_list(self) -> bool {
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
    pub const ALL: [Self; 12] = [
        Self::Vip,
        Self::Bgp,
        Self::Arp,
        Self::Table,
        Self::Services,
        Self::Election,
        Self::Balancer,
        Self::Health,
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
            Self::Node => "Node and Kubernetes",
            Self::Metal => "Equinix Metal, formerly Packet",
            Self::Log => "Logs",
            Self::KubeVip => "Unsupported kube-vip features",
        }
    }
}

/// An unsupported kube-vip mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// WireGuard tunnels.
    WireGuard,
    /// Routes handed to FRR's zebra.
    Zebra,
}

impl Mode {
    /// All, in the order of the compatibility page.
    pub const ALL: [Self; 2] = [Self::WireGuard, Self::Zebra];

    /// The mode's name in messages.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::WireGuard => "WireGuard mode",
            Self::Zebra => "routes to zebra",
        }
    }
}

/// An option's support status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Supported.
    Works,
    /// Enables an unsupported mode, and is rejected if on.
    Turns(Mode),
    /// Configures an unsupported mode, and has no effect.
    Of(Mode),
    /// The behaviour is built in. The explanation follows a colon in messages.
    Anyway(&'static str),
    /// Ignored, with a warning unless it is set to false. The reason follows a colon in messages.
    Ignored(&'static str),
}

/// Which versions of kube-vip have an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    /// A vipcast extension.
    Ours,
    /// Present in v1.2.3, and introduced in the given version (empty if unknown).
    Since(&'static str),
    /// Removed from kube-vip. Holds the first and last versions that had it.
    Lived(&'static str, &'static str),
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
    pub class: Class,
    /// Which versions of kube-vip have it.
    pub life: Life,
    /// What is different from kube-vip, or empty.
    pub differs: &'static str,
}

impl Spec {
    const fn switch(group: Group, flag: &'static str, variable: &'static [&'static str], help: &'static str) -> Self {
        Self::new(group, Kind::Switch, flag, variable, "BOOL", help).default("false")
    }

    const fn new(
        group: Group,
        kind: Kind,
        flag: &'static str,
        variables: &'static [&'static str],
        value: &'static str,
        help: &'static str,
    ) -> Self {
        Self {
            flag,
            is_flag: true,
            short: None,
            aliases: &[],
            local: &[],
            variables,
            kind,
            value,
            default: "",
            help,
            group,
            class: Class::Works,
            life: Life::Since(""),
            differs: "",
        }
    }

    const fn default(mut self, text: &'static str) -> Self {
        self.default = text;
        self
    }

    const fn alias(mut self, flags: &'static [&'static str]) -> Self {
        self.aliases = flags;
        self
    }

    const fn local(mut self, spellings: &'static [(&'static str, &'static str)]) -> Self {
        self.local = spellings;
        self
    }

    const fn short(mut self, letter: char) -> Self {
        self.short = Some(letter);
        self
    }

    /// Marks an option that has no global flag.
    const fn bare(mut self) -> Self {
        self.is_flag = false;
        self
    }

    const fn turns(mut self, mode: Mode) -> Self {
        self.class = Class::Turns(mode);
        self
    }

    const fn of(mut self, mode: Mode) -> Self {
        self.class = Class::Of(mode);
        self
    }

    const fn anyway(mut self, how: &'static str) -> Self {
        self.class = Class::Anyway(how);
        self
    }

    const fn ignored(mut self, why: &'static str) -> Self {
        self.class = Class::Ignored(why);
        self
    }

    const fn ours(mut self) -> Self {
        self.life = Life::Ours;
        self
    }

    const fn since(mut self, version: &'static str) -> Self {
        self.life = Life::Since(version);
        self
    }

    const fn lived(mut self, first: &'static str, last: &'static str) -> Self {
        self.life = Life::Lived(first, last);
        self
    }

    const fn differs(mut self, text: &'static str) -> Self {
        self.differs = text;
        self
    }

    /// The option's primary name in messages.
    #[must_use]
    pub fn name(&self) -> String {
        if self.is_flag || self.variables.is_empty() { format!("--{}", self.flag) } else { self.flag.to_owned() }
    }

    /// Whether the option appears in `--help` and `docs/configuration.md`. The others are in `docs/compatibility.md`.
    #[must_use]
    pub const fn is_shown(&self) -> bool {
        matches!(self.class, Class::Works | Class::Turns(_))
    }
}

/// Defines a static for each option, and a table that lists them.
macro_rules! options {
    ($table:ident: $($group:ident { $($name:ident = $make:ident($($arg:expr),*)$(.$set:ident($($val:expr),*))*;)* })*) => {
        use super::{Group, Kind, Spec};

        $($(pub(crate) static $name: Spec = options!(@ $group $make $($arg),*)$(.$set($($val),*))*;)*)*

        /// All options in this table.
        pub(super) static $table: &[&Spec] = &[$($(&$name),*),*];
    };
    (@ $group:ident switch $($arg:expr),*) => { Spec::switch(Group::$group, $($arg),*) };
    (@ $group:ident value $($arg:expr),*) => { Spec::new(Group::$group, Kind::Value, $($arg),*) };
    (@ $group:ident list $($arg:expr),*) => { Spec::new(Group::$group, Kind::List, $($arg),*) };
    (@ $group:ident secret $($arg:expr),*) => { Spec::new(Group::$group, Kind::Secret, $($arg),*) };
    (@ $group:ident secrets $($arg:expr),*) => { Spec::new(Group::$group, Kind::SecretList, $($arg),*) };
}
use options;

/// The tables, each in a file of its own.
const TABLES: [&[&Spec]; 7] =
    [CONTROL_PLANE_ROWS, HOOK_ROWS, BGP_ROWS, ANNOUNCE_ROWS, SERVICE_ROWS, BALANCER_ROWS, GONE_ROWS];

/// All options.
pub static OPTIONS: &[&Spec] = &ALL;

/// Finds an option by flag, alias or variable name. Names are unique.
#[must_use]
pub fn named(name: &str) -> Option<&'static Spec> {
    let is_it = |spec: &&Spec| spec.flag == name || spec.aliases.contains(&name) || spec.variables.contains(&name);
    OPTIONS.iter().copied().find(is_it)
}

static ALL: [&Spec; count(&TABLES)] = join(&TABLES);

const fn count(mut tables: &[&[&Spec]]) -> usize {
    let mut count = 0;
    while let Some((first, rest)) = tables.split_first() {
        count += first.len();
        tables = rest;
    }
    count
}

#[expect(clippy::indexing_slicing, reason = "the compiler evaluates it")]
const fn join<const N: usize>(tables: &[&[&'static Spec]]) -> [&'static Spec; N] {
    let mut all = [&ADDRESS; N];
    let (mut table, mut n) = (0, 0);
    while table < tables.len() {
        let mut row = 0;
        while row < tables[table].len() {
            all[n] = tables[table][row];
            (row, n) = (row + 1, n + 1);
        }
        table += 1;
    }
    all
}
