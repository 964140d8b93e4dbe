//! Checks the layout of an UPDATE that vipcast has sent, with a parser that is independent of its own.

use anyhow::{Context, Result, ensure};

use super::update::{EXTENDED_LENGTH, MP_REACH, MP_UNREACH};

/// The structure of an UPDATE.
struct Shape {
    /// The type codes of the path attributes, in order.
    types: Vec<u8>,
    /// How many of these are present: withdrawn routes, NLRI, `MP_REACH_NLRI`, `MP_UNREACH_NLRI`.
    route_sections: usize,
}

/// Parses the body of an UPDATE.
fn parse_shape(body: &[u8]) -> Result<Shape> {
    // The withdrawn routes and the attributes each follow a two-octet length (RFC 4271 §4.3).
    let withdrawn_length = length_at(body, 0).context("no length")?;
    let attributes_length = length_at(body, 2 + withdrawn_length).context("no length of attributes")?;
    let attributes_start = 2 + withdrawn_length + 2;
    let attributes_end = attributes_start + attributes_length;

    let mut rest = body.get(attributes_start..attributes_end).context("attributes beyond the message")?;

    let mut types = Vec::new();
    while let [flags, kind, after_type @ ..] = rest {
        let (size, value) = split_length(*flags, after_type).context("an attribute without its length")?;
        types.push(*kind);
        rest = value.get(size..).context("an attribute beyond the block")?;
    }

    let sections =
        [withdrawn_length > 0, body.len() > attributes_end, types.contains(&MP_REACH), types.contains(&MP_UNREACH)];
    let route_sections = sections.into_iter().filter(|present| *present).count();
    Ok(Shape { types, route_sections })
}

fn length_at(body: &[u8], offset: usize) -> Option<usize> {
    let octets = body.get(offset..)?.first_chunk::<2>()?;
    Some(usize::from(u16::from_be_bytes(*octets)))
}

/// Splits the length field off the start of `bytes`.
fn split_length(flags: u8, bytes: &[u8]) -> Option<(usize, &[u8])> {
    if flags & EXTENDED_LENGTH == 0 {
        let (length, value) = bytes.split_first()?;
        Some((usize::from(*length), value))
    } else {
        let (length, value) = bytes.split_first_chunk()?;
        Some((usize::from(u16::from_be_bytes(*length)), value))
    }
}

fn is_multiprotocol(kind: u8) -> bool {
    matches!(kind, MP_REACH | MP_UNREACH)
}

/// An UPDATE has at most one route section, multiprotocol attributes first (RFC 7606 §5.1), and the other attributes in
/// ascending order (RFC 4271 §5).
pub(super) fn check_shape(body: &[u8]) -> Result<()> {
    let Shape { types, route_sections } = parse_shape(body)?;
    ensure!(route_sections <= 1, "an UPDATE with several route sections: {body:02x?}");

    let mp_first = types.iter().skip(1).all(|kind| !is_multiprotocol(*kind));
    let rest: Vec<_> = types.iter().filter(|kind| !is_multiprotocol(**kind)).collect();
    ensure!(mp_first && rest.is_sorted(), "attributes in the order {types:?}");
    Ok(())
}
