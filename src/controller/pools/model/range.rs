//! Parses ranges of addresses as people write them, and warns of those that are larger than they look. Pure.

use std::net::IpAddr;

use super::Range;
use vipcast_base::message::Message;

/// The hyphens and dashes that word processors and web pages put in place of `-`.
pub(crate) const DASHES: [char; 6] = ['\u{2010}', '\u{2011}', '\u{2012}', '\u{2013}', '\u{2014}', '\u{2212}'];

/// Why a text is no range. The message follows the quoted text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeError {
    Malformed,
    Swapped { first: IpAddr, last: IpAddr },
}

impl RangeError {
    pub(crate) fn message(self) -> Message {
        match self {
            Self::Malformed => {
                Message::new("is not a valid range", "expected a value such as 10.0.0.0/24 or 10.0.0.10-10.0.0.20")
            }
            Self::Swapped { first, last } => Message::new(
                "ends before it starts",
                format!("swap its ends to get {last}-{first}, or correct one of them"),
            ),
        }
    }
}

/// Parses `first-last`, or a single address. `last` may be only the last octet or group, as in `10.0.0.200-220`.
pub(crate) fn parse_range(text: &str) -> Result<Range, RangeError> {
    let text = text.replace(DASHES, "-");
    let (first_text, last_text) = text.split_once('-').unwrap_or((&text, &text));
    let first: IpAddr = first_text.trim().parse().map_err(|_| RangeError::Malformed)?;
    let last = parse_last(first, last_text.trim()).ok_or(RangeError::Malformed)?;
    if last < first {
        return Err(RangeError::Swapped { first, last });
    }
    Ok((first, last))
}

fn parse_last(first: IpAddr, text: &str) -> Option<IpAddr> {
    if let Ok(last) = text.parse::<IpAddr>() {
        return if last.is_ipv6() == first.is_ipv6() { Some(last) } else { None };
    }
    let separator = if first.is_ipv6() { ':' } else { '.' };
    if text.is_empty() || text.contains(['.', ':']) {
        return None;
    }
    let first = first.to_string();
    let (start, _) = first.rsplit_once(separator)?;
    format!("{start}{separator}{text}").parse().ok()
}

/// Warns of a valid entry of a pool that probably has more addresses than intended.
pub fn size_warning(entry: &str) -> Option<Message> {
    host_bits_warning(entry).or_else(|| span_warning(entry))
}

/// Warns of a CIDR such as `10.0.0.200/24`, whose addresses begin below the one that is written.
fn host_bits_warning(entry: &str) -> Option<Message> {
    let cidr: ipnetwork::IpNetwork = entry.trim().parse().ok()?;
    let (written, first, last) = (cidr.ip(), cidr.network(), cidr.broadcast());
    if written == first {
        return None;
    }
    let length = cidr.prefix();
    Some(Message::new(
        format!("{cidr} covers {first}-{last}, including the addresses below {written}"),
        format!("write a range such as {written}-{last}, or {first}/{length} for all of them"),
    ))
}

/// Warns of a range such as `192.168.0.200-192.186.0.220`, whose ends are in different networks.
fn span_warning(entry: &str) -> Option<Message> {
    let (first, last) = parse_range(entry).ok()?;
    // A /16 for IPv4, and a subnet for IPv6.
    let host_bits = if first.is_ipv6() { 64 } else { 16 };
    let [start, end] = [first, last].map(super::number);
    // A range that fills its networks is as large as it looks.
    let is_aligned = start % 0x1_0000 <= 1 && end % 0x1_0000 >= 0xfffe;
    if (end - start) >> host_bits == 0 || is_aligned {
        return None;
    }
    let count = (end - start).saturating_add(1);
    Some(Message::new(
        format!("{first}-{last} spans several networks and has {count} addresses"),
        "correct one end, or write a CIDR",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_may_have_any_dash_and_a_short_end() {
        let parsed = |text| parse_range(text).map(|(first, last)| format!("{first}-{last}"));
        for text in ["10.0.0.200\u{2013}10.0.0.220", "10.0.0.200 \u{2014} 220", "10.0.0.200-220"] {
            assert_eq!(parsed(text).as_deref(), Ok("10.0.0.200-10.0.0.220"));
        }
        assert_eq!(parsed("fd00::-1f").as_deref(), Ok("fd00::-fd00::1f"));
        for text in ["10.0.0.1-", "10.0.0.1-256", "10.0.0.1-1.20", "10.0.0.1-020", "10.0.0.1-::5", "fd00::-", "1-2"] {
            assert_eq!(parsed(text), Err(RangeError::Malformed), "{text}");
        }
        let [first, last] = [220, 200].map(|last| IpAddr::from([10, 0, 0, last]));
        assert_eq!(parsed("10.0.0.220-200"), Err(RangeError::Swapped { first, last }));
    }

    #[test]
    fn only_a_range_with_a_mistyped_network_gets_a_warning() {
        for text in [
            "192.168.0.200-192.186.0.220",
            "192.168.0.1-192.186.0.254",
            "10.0.0.200-100.0.0.220",
            "fd00:1::10-fd00:11::20",
        ] {
            assert!(
                size_warning(text).is_some_and(|warning| warning.cause.contains("spans several networks")),
                "{text}"
            );
        }
        for text in ["10.0.255.200-10.1.0.20", "10.0.0.1-10.3.255.254", "10.0.0.10-10.0.3.250", "fd00::10-fd00::1:0"] {
            assert_eq!(size_warning(text), None);
        }
    }
}
