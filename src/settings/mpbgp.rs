//! kube-vip's options for the next hops of both families: `mpbgp_nexthop`, `mpbgp_ipv4`, `mpbgp_ipv6`.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::scalar::without_brackets;
use vipcast_base::message::Message;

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
    pub(crate) mode: Option<Mode>,
    pub(crate) ipv4: Option<Ipv4Addr>,
    pub(crate) ipv6: Option<Ipv6Addr>,
}

/// One of the three options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    NextHop,
    Ipv4,
    Ipv6,
}

impl Key {
    /// The key as it is written in `--bgppeers`.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        match name {
            "mpbgp_nexthop" => Some(Self::NextHop),
            "mpbgp_ipv4" => Some(Self::Ipv4),
            "mpbgp_ipv6" => Some(Self::Ipv6),
            _ => None,
        }
    }
}

impl MpBgp {
    /// Fills unset fields from `defaults`.
    pub(super) fn or(self, defaults: Self) -> Self {
        Self { mode: self.mode.or(defaults.mode), ipv4: self.ipv4.or(defaults.ipv4), ipv6: self.ipv6.or(defaults.ipv6) }
    }

    /// Parses and sets one option. The error follows the quoted value in a message.
    pub(super) fn set(&mut self, key: Key, value: &str) -> Result<(), Message> {
        match key {
            Key::NextHop => self.mode = Some(parse_mode(value)?),
            Key::Ipv4 => self.ipv4 = Some(value.parse().map_err(|_| "is not an IPv4 address")?),
            Key::Ipv6 => self.ipv6 = Some(without_brackets(value).parse().map_err(|_| "is not an IPv6 address")?),
        }
        Ok(())
    }
}

fn parse_mode(text: &str) -> Result<Mode, Message> {
    match text {
        "fixed" => Ok(Mode::Fixed),
        "auto_sourceip" => Ok(Mode::SourceIp),
        "auto_sourceif" => Ok(Mode::SourceIf),
        _ => Err(Message::new("is not a next hop mode", "expected fixed, auto_sourceip or auto_sourceif")),
    }
}
