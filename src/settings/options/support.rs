//! How an option relates to kube-vip: whether vipcast supports it, and which versions of kube-vip have it.

/// An option's support status in vipcast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// Supported.
    Supported,
    /// Enables an unsupported mode, and is rejected if on.
    EnablesUnsupported(Mode),
    /// Configures an unsupported mode, and has no effect.
    ConfiguresUnsupported(Mode),
    /// The behaviour is built in. The explanation follows a colon in messages.
    BuiltIn(&'static str),
    /// Ignored, with a warning unless it is set to false. The reason follows a colon in messages.
    Ignored(&'static str),
}

/// Which versions of kube-vip have an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KubeVipVersions {
    /// None: it is a vipcast extension.
    Extension,
    /// Present in v1.2.3, and introduced in the given version (empty if unknown).
    Since(&'static str),
    /// Removed from kube-vip. Holds the first and last versions that had it.
    Between(&'static str, &'static str),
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
    pub(crate) const ALL: [Self; 2] = [Self::WireGuard, Self::Zebra];

    /// The mode's name in messages.
    #[must_use]
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::WireGuard => "WireGuard mode",
            Self::Zebra => "routes to zebra",
        }
    }
}
