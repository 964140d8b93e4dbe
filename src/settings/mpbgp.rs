//! kube-vip's options for the next hops of both families: `mpbgp_nexthop`, `mpbgp_ipv4`, `mpbgp_ipv6`.

use std::net::{Ipv4Addr, Ipv6Addr};

/// How next hops are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The configured addresses.
    Fixed,
    /// The interface that has the address of `--sourceIP`.
    SourceIp,
    /// The interface of `--sourceIF`.
    SourceIf,
}

/// The global or per-peer MP-BGP options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MpBgp {
    pub mode: Option<Mode>,
    pub ipv4: Option<Ipv4Addr>,
    pub ipv6: Option<Ipv6Addr>,
}

/// Why a key or its value is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MpBgpError {
    /// There is no such key.
    UnknownKey,
    /// The value is invalid. The text follows the value in the message.
    InvalidValue(&'static str),
}

impl MpBgp {
    /// Fills unset fields from `other`.
    pub(super) fn over(self, other: Self) -> Self {
        Self { mode: self.mode.or(other.mode), ipv4: self.ipv4.or(other.ipv4), ipv6: self.ipv6.or(other.ipv6) }
    }

    /// Parses and sets one option.
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<(), MpBgpError> {
        match key {
            "mpbgp_nexthop" => self.mode = Some(mode(value)?),
            "mpbgp_ipv4" => {
                let error = MpBgpError::InvalidValue("is not an IPv4 address");
                self.ipv4 = Some(value.parse().map_err(|_| error)?);
            }
            "mpbgp_ipv6" => {
                let error = MpBgpError::InvalidValue("is not an IPv6 address");
                let bare = value.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(value);
                self.ipv6 = Some(bare.parse().map_err(|_| error)?);
            }
            _ => return Err(MpBgpError::UnknownKey),
        }
        Ok(())
    }
}

fn mode(text: &str) -> Result<Mode, MpBgpError> {
    match text {
        "fixed" => Ok(Mode::Fixed),
        "auto_sourceip" => Ok(Mode::SourceIp),
        "auto_sourceif" => Ok(Mode::SourceIf),
        _ => Err(MpBgpError::InvalidValue("is not a next hop mode; expected fixed, auto_sourceip or auto_sourceif")),
    }
}
