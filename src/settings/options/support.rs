//! How an option relates to kube-vip: whether vipcast supports it, and which versions of kube-vip have it.
//!
//! The variants of [`Class`] and [`Life`] are part of the released API and cannot be renamed. Code in this crate uses
//! the descriptive aliases below, as in `support::BuiltIn(_)`.

pub(in crate::settings) use Class::{
    Anyway as BuiltIn, Ignored, Of as ConfiguresUnsupported, Turns as EnablesUnsupported, Works as Supported,
};
pub(in crate::settings) use Life::{Lived as InKubeVipBetween, Ours as Extension, Since as InKubeVipSince};

/// An option's support status in vipcast.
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
    /// None: it is a vipcast extension.
    Ours,
    /// Present in v1.2.3, and introduced in the given version (empty if unknown).
    Since(&'static str),
    /// Removed from kube-vip. Holds the first and last versions that had it.
    Lived(&'static str, &'static str),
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
