//! Finds the address that an allocated IPv6 address becomes when its pool gets another prefix. Performs no I/O.

use std::net::IpAddr;

use super::model::{AddressPool, Range, address, number};
use crate::request::{AddressSource, ServiceRequest};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_settings::is_valid_vip;

/// The annotation that marks an IPAddressPool.
pub(crate) const RENUMBER_ANNOTATION: &str = "vipcast.io/renumber";

/// The bits of an IPv6 address below its subnet prefix (RFC 4291 §2.5.1).
const INTERFACE_ID: u128 = u64::MAX as u128;

/// An IPv6 address of a Service that lies outside a pool which renumbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Renumbering {
    pub(crate) old: IpAddr,
    pub(crate) new: Result<IpAddr, Obstacle>,
}

/// Why an address is not renumbered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    Requested,
    Ambiguous(IpAddr, IpAddr),
    NoTarget,
    Taken(IpAddr),
}

impl Obstacle {
    fn message(self) -> Message {
        match self {
            Self::Requested => {
                Message::new("the Service requests it", "request an address of the pool, or remove the request")
            }
            Self::Ambiguous(first, second) => Message::new(
                format!("both {first} and {second} have its host part"),
                "request one of them, or remove a range from the pool",
            ),
            Self::NoTarget => Message::new(
                "no address of the pool has its host part",
                "extend the pool, or request one of its addresses",
            ),
            Self::Taken(address) => {
                Message::new(format!("{address} is in use"), "release that address, or request another one")
            }
        }
    }
}

impl Renumbering {
    /// `pool` is the one that applies to the Service. `None` if the Service needs no renumbering.
    pub(crate) fn of(pool: &AddressPool, request: &ServiceRequest) -> Option<Self> {
        // A DHCP server renumbers its own leases, and a Service that has lost its allocation gets a new one.
        let has_dhcp = request.dhcp_requests.iter().any(|lease| lease.family.is_v6());
        if !pool.renumbers || has_dhcp || request.address_source == AddressSource::None {
            return None;
        }
        let old = *request.addresses.iter().find(|address| address.is_ipv6() && !pool.spans(**address))?;
        let new = if request.is_ipv6_allocated { target(pool, old) } else { Err(Obstacle::Requested) };
        Some(Self { old, new })
    }

    /// The message for an address that stays.
    pub(crate) fn message(old: IpAddr, obstacle: Obstacle) -> Message {
        obstacle.message().prefixed(format!("{old} is outside its pool but is not renumbered, because "))
    }
}

/// The one address of the pool that has the host part of `old`.
fn target(pool: &AddressPool, old: IpAddr) -> Result<IpAddr, Obstacle> {
    let ranges = pool.ranges.iter().filter(|(first, _)| first.is_ipv6());
    let mut targets: Vec<IpAddr> = ranges.filter_map(|range| with_prefix_of(*range, old)).collect();
    targets.sort_unstable();
    targets.dedup();

    // Several ranges of one subnet differ only in the interface ID, so that decides between them.
    let has_same_id = |target: &IpAddr| number(*target) & INTERFACE_ID == number(old) & INTERFACE_ID;
    if targets.iter().any(has_same_id) {
        targets.retain(has_same_id);
    }
    match targets[..] {
        [] => Err(Obstacle::NoTarget),
        [only] => Ok(only),
        [first, second, ..] => Err(Obstacle::Ambiguous(first, second)),
    }
}

/// `old` with the prefix that all addresses of a range share, if the result is in the range.
fn with_prefix_of((first, last): Range, old: IpAddr) -> Option<IpAddr> {
    let prefix_length = (number(first) ^ number(last)).leading_zeros();
    // The shift overflows for a single address, which has no host part.
    let host_mask = u128::MAX.checked_shr(prefix_length).unwrap_or(0);
    let target = address(number(first) & !host_mask | number(old) & host_mask, IpVersion::V6);
    let is_usable = (first..=last).contains(&target) && is_valid_vip(target);
    if is_usable { Some(target) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pools::model::tests::pool;

    #[test]
    fn an_address_keeps_its_host_part_if_exactly_one_range_has_it() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let cases: [(&[&str], _); 8] = [
            (&["fd02::-fd02::ffff:ffff:ffff:ffff", "10.0.0.1-10.0.0.9"], Ok(ip("fd02::10:2"))),
            (&["fd02::10:0-fd02::10:ff"], Ok(ip("fd02::10:2"))),
            (&["fd02::20:0-fd02::20:ff"], Ok(ip("fd02::20:2"))),
            (&["fd02::20:0-fd02::20:ff", "fd02::10:1-fd02::10:9"], Ok(ip("fd02::10:2"))),
            (&["fd02::9-fd02::9"], Ok(ip("fd02::9"))),
            (&["fd02::-fd02::ff", "fd03::-fd03::ff"], Err(Obstacle::Ambiguous(ip("fd02::2"), ip("fd03::2")))),
            (&["fd02::10:5-fd02::10:9"], Err(Obstacle::NoTarget)),
            (&["10.0.0.1-10.0.0.9"], Err(Obstacle::NoTarget)),
        ];
        for (ranges, expected) in cases {
            assert_eq!(target(&pool("lan", ranges), ip("fd01::10:2")), expected, "{ranges:?}");
        }
    }
}
