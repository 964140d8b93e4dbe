//! The ORIGIN attribute (RFC 4271 §5.1.1).

use std::fmt;

use serde::{Deserialize, Serialize};

/// The values of ORIGIN, from the most to the least preferred (RFC 4271 §9.1.2.2). The discriminant is the wire value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    /// The route is interior to the originating AS.
    #[default]
    Igp = 0,
    /// It was learned by EGP (RFC 904).
    Egp = 1,
    /// It was learned by other means.
    Incomplete = 2,
}

impl Origin {
    /// The next more preferred value, if there is one. Otherwise the same.
    pub const fn better(self) -> Self {
        match self {
            Self::Igp | Self::Egp => Self::Igp,
            Self::Incomplete => Self::Egp,
        }
    }

    /// The next less preferred value, if there is one. Otherwise the same.
    pub const fn worse(self) -> Self {
        match self {
            Self::Igp => Self::Egp,
            Self::Egp | Self::Incomplete => Self::Incomplete,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Igp => "igp",
            Self::Egp => "egp",
            Self::Incomplete => "incomplete",
        })
    }
}
