//! Encodes UPDATE messages (RFC 4271 §4.3), and validates received ones.
//!
//! The routes of a received UPDATE are only counted, and it is validated under RFC 7606. Most attribute errors do not
//! end the session: the attribute is discarded, or the routes are treated as withdrawn.

use ipnetwork::IpNetwork;

use super::attribute::{self, Attribute, AttributeError};
use super::notification::error;
use super::{
    Communities, Community, Family, NextHop, Notification, Outcome, ReceivedUpdate, Route, Session, Update, header,
    multiprotocol, open, prefix,
};
use crate::reader::Reader;

/// The octets of the Withdrawn Routes Length and Total Path Attribute Length fields.
const LENGTH_FIELDS_LEN: usize = 4;

/// Room for the attributes of a typical route, to avoid reallocation.
const TYPICAL_ATTRIBUTES_LEN: usize = 96;

pub(super) fn encode(update: &Update, session: &Session) -> Vec<u8> {
    match update {
        Update::Announce(Route { prefix, .. }) | Update::Withdraw(prefix) => encode_all(update, &[*prefix], session),
        Update::EndOfRib(_) => encode_all(update, &[], session),
    }
}

/// Encodes `update` for several prefixes of one family.
pub(super) fn encode_all(update: &Update, prefixes: &[IpNetwork], session: &Session) -> Vec<u8> {
    match update {
        Update::Announce(route) => encode_announcement(route, prefixes, session),
        Update::Withdraw(IpNetwork::V4(_)) => join_fields(&encode_prefixes(prefixes), &[], &[]),
        Update::Withdraw(IpNetwork::V6(_)) => encode_mp_withdrawal(Family::Ipv6Unicast, prefixes),
        Update::EndOfRib(Family::Ipv4Unicast) => join_fields(&[], &[], &[]),
        Update::EndOfRib(Family::Ipv6Unicast) => encode_mp_withdrawal(Family::Ipv6Unicast, &[]),
    }
}

/// Attributes in the order of their codes (RFC 4271 §5), but MP_REACH_NLRI before them all (RFC 7606 §5.1).
fn encode_announcement(route: &Route, prefixes: &[IpNetwork], session: &Session) -> Vec<u8> {
    let mut attributes = Vec::with_capacity(TYPICAL_ATTRIBUTES_LEN);
    // Only an IPv4 route with an IPv4 next hop uses NEXT_HOP and the NLRI field. All others use MP_REACH_NLRI.
    let ipv4_next_hop = match (route.prefix, route.next_hop) {
        (IpNetwork::V4(_), NextHop::V4(next_hop)) => Some(next_hop.octets()),
        (IpNetwork::V4(_), NextHop::V6 { .. }) | (IpNetwork::V6(_), NextHop::V4(_) | NextHop::V6 { .. }) => None,
    };
    if ipv4_next_hop.is_none() {
        let value = multiprotocol::encode_reach(Family::of(route.prefix), prefixes, route.next_hop);
        attribute::push(&mut attributes, attribute::MP_REACH_NLRI, &value);
    }

    attribute::push(&mut attributes, attribute::ORIGIN, &[route.origin as u8]);
    attribute::push(&mut attributes, attribute::AS_PATH, &as_path(&route.as_path, session));
    if let Some(next_hop) = ipv4_next_hop {
        attribute::push(&mut attributes, attribute::NEXT_HOP, &next_hop);
    }
    if let Some(med) = route.med {
        attribute::push(&mut attributes, attribute::MULTI_EXIT_DISC, &med.to_be_bytes());
    }

    // RFC 4271 §5.1.5: never to an external peer.
    if session.ibgp
        && let Some(local_pref) = route.local_pref
    {
        attribute::push(&mut attributes, attribute::LOCAL_PREF, &local_pref.to_be_bytes());
    }

    let nlri = if ipv4_next_hop.is_some() { encode_prefixes(prefixes) } else { Vec::new() };
    push_last_attributes(&mut attributes, nlri.len(), route, session);
    join_fields(&[], &attributes, &nlri)
}

/// Appends the attributes from COMMUNITIES (8) onwards, including AS4_PATH (17), in type code order.
fn push_last_attributes(attributes: &mut Vec<u8>, nlri_len: usize, route: &Route, session: &Session) {
    let mut as4_path = Vec::new();
    if !session.four_octet_as && route.as_path.iter().any(|&asn| asn > u32::from(u16::MAX)) {
        attribute::push(&mut as4_path, attribute::AS4_PATH, &four_octet_path(&route.as_path));
    }

    // Communities get the room that the rest of the message leaves.
    let used = header::HEADER_LEN + LENGTH_FIELDS_LEN + attributes.len() + as4_path.len() + nlri_len;
    let mut room = header::MAX_LEN.saturating_sub(used);
    let CommunityValues { standard, extended, large } = community_values(&route.communities, session);
    push_list(attributes, &mut room, attribute::COMMUNITIES, &standard, attribute::COMMUNITY_LEN);
    push_list(attributes, &mut room, attribute::EXTENDED_COMMUNITIES, &extended, attribute::EXTENDED_COMMUNITY_LEN);
    attributes.extend(as4_path);
    push_list(attributes, &mut room, attribute::LARGE_COMMUNITIES, &large, attribute::LARGE_COMMUNITY_LEN);
}

/// The values of the three community attributes.
struct CommunityValues {
    standard: Vec<u8>,
    extended: Vec<u8>,
    large: Vec<u8>,
}

/// Encodes the communities in sorted order. RFC 4360 §6: non-transitive ones do not leave the AS.
fn community_values(communities: &Communities, session: &Session) -> CommunityValues {
    let mut standard = Vec::new();
    let mut extended = Vec::new();
    let mut large = Vec::new();
    for community in communities.iter().filter(|community| session.ibgp || community.is_transitive()) {
        match community {
            Community::Standard(number) => standard.extend(number.to_be_bytes()),
            Community::Extended(octets) => extended.extend(octets),
            Community::Large { asn, first, second } => {
                large.extend([asn, first, second].map(u32::to_be_bytes).concat())
            }
        }
    }
    CommunityValues { standard, extended, large }
}

/// Appends a list attribute with as many `size`-octet values as fit in the message. An empty attribute is omitted.
fn push_list(out: &mut Vec<u8>, room: &mut usize, code: u8, values: &[u8], size: usize) {
    let mut len = values.len();
    while len > 0 && attribute::encoded_len(len) > *room {
        len = len.saturating_sub(size);
    }

    if let Some(values) = values.get(..len).filter(|values| !values.is_empty()) {
        attribute::push(out, code, values);
        *room = room.saturating_sub(attribute::encoded_len(len));
    }
}

/// RFC 6793 §4.2.2: for a two-octet peer, AS_TRANS replaces larger AS numbers and AS4_PATH carries the real path.
fn as_path(path: &[u32], session: &Session) -> Vec<u8> {
    if session.four_octet_as {
        return four_octet_path(path);
    }
    attribute::encode_path(path, |asn| u16::try_from(asn).unwrap_or(open::AS_TRANS).to_be_bytes().to_vec())
}

fn four_octet_path(path: &[u32]) -> Vec<u8> {
    attribute::encode_path(path, |asn| asn.to_be_bytes().to_vec())
}

fn encode_mp_withdrawal(family: Family, withdrawn: &[IpNetwork]) -> Vec<u8> {
    let mut attributes = Vec::new();
    attribute::push(&mut attributes, attribute::MP_UNREACH_NLRI, &multiprotocol::encode_unreach(family, withdrawn));
    join_fields(&[], &attributes, &[])
}

fn encode_prefixes(prefixes: &[IpNetwork]) -> Vec<u8> {
    let mut field = Vec::new();
    for &prefix in prefixes {
        prefix::encode(prefix, &mut field);
    }
    field
}

/// Joins the three fields of an UPDATE.
fn join_fields(withdrawn: &[u8], attributes: &[u8], nlri: &[u8]) -> Vec<u8> {
    let mut body = Vec::with_capacity(LENGTH_FIELDS_LEN + withdrawn.len() + attributes.len() + nlri.len());
    body.extend(header::len16(withdrawn.len()));
    body.extend(withdrawn);
    body.extend(header::len16(attributes.len()));
    body.extend(attributes);
    body.extend(nlri);
    body
}

/// # Errors
/// Returns the errors for which RFC 7606 requires a session reset: inconsistent lengths, malformed NLRI, an
/// unrecognized well-known attribute, or a duplicate or malformed multiprotocol attribute.
pub(super) fn decode(body: &[u8], session: &Session) -> Result<ReceivedUpdate, Notification> {
    let malformed = || Notification::plain(error::MALFORMED_ATTRIBUTE_LIST);
    let invalid = || Notification::plain(error::INVALID_NETWORK_FIELD);

    let mut reader = Reader::new(body);
    let withdrawn = reader.field16().ok_or_else(malformed)?;
    let attributes = reader.field16().ok_or_else(malformed)?;
    let announced = prefix::count(reader.rest(), Family::Ipv4Unicast).ok_or_else(invalid)?;
    let withdrawn = prefix::count(withdrawn, Family::Ipv4Unicast).ok_or_else(invalid)?;

    let mut scan = AttributeScan::new(announced, withdrawn);
    scan.read_attributes(attributes, session)?;
    let has_nlri = announced != 0;
    scan.finish(has_nlri, session)
}

/// The state accumulated while parsing an UPDATE's attributes.
struct AttributeScan {
    /// Which attributes have occurred, indexed by type code.
    seen: [bool; 256],
    /// An MP_REACH_NLRI for a supported family was seen.
    has_supported_reach: bool,
    announced: usize,
    withdrawn: usize,
    outcome: Outcome,
}

impl AttributeScan {
    const fn new(announced: usize, withdrawn: usize) -> Self {
        Self { seen: [false; 256], has_supported_reach: false, announced, withdrawn, outcome: Outcome::Accepted }
    }

    fn read_attributes(&mut self, block: &[u8], session: &Session) -> Result<(), Notification> {
        let mut reader = Reader::new(block);
        while !reader.is_empty() {
            let Some(attribute) = Attribute::take(&mut reader) else {
                // RFC 7606 §4: the Total Path Attribute Length still locates the NLRI.
                self.treat_as_withdraw("the attribute list is truncated".to_owned());
                return Ok(());
            };
            if self.has_seen(attribute.code) {
                self.handle_duplicate(attribute.code)?;
                continue;
            }
            self.mark_seen(attribute.code);

            match attribute.check(session) {
                Ok(()) => {}
                Err(AttributeError::Discard(text)) => self.discard(text),
                Err(AttributeError::Withdraw(text)) => self.treat_as_withdraw(text),
                Err(AttributeError::Reset(notification)) => return Err(notification),
            }
            self.read_multiprotocol(&attribute)?;
        }
        Ok(())
    }

    fn mark_seen(&mut self, code: u8) {
        if let Some(seen) = self.seen.get_mut(usize::from(code)) {
            *seen = true;
        }
    }

    fn has_seen(&self, code: u8) -> bool {
        self.seen.get(usize::from(code)).is_some_and(|&seen| seen)
    }

    /// RFC 7606 §3(g): the first occurrence is used, but duplicate multiprotocol NLRI is ambiguous and fatal.
    fn handle_duplicate(&mut self, code: u8) -> Result<(), Notification> {
        if matches!(code, attribute::MP_REACH_NLRI | attribute::MP_UNREACH_NLRI) {
            return Err(Notification::plain(error::MALFORMED_ATTRIBUTE_LIST));
        }
        self.discard(format!("{} appears twice", attribute::label(code)));
        Ok(())
    }

    fn read_multiprotocol(&mut self, attribute: &Attribute<'_>) -> Result<(), Notification> {
        let unreadable = |_: multiprotocol::Malformed| attribute.to_notification(error::OPTIONAL_ATTRIBUTE);
        match attribute.code {
            attribute::MP_REACH_NLRI => {
                if let Some(reach) = multiprotocol::decode_reach(attribute.value).map_err(unreadable)? {
                    self.has_supported_reach = true;
                    self.announced += reach.count;
                    if reach.has_martian_next_hop {
                        self.treat_as_withdraw(format!("{} has no usable next hop", attribute::label(attribute.code)));
                    }
                }
            }
            attribute::MP_UNREACH_NLRI => {
                self.withdrawn += multiprotocol::decode_unreach(attribute.value).map_err(unreadable)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Records an attribute discard. The first error of the highest severity is kept.
    fn discard(&mut self, text: String) {
        if self.outcome == Outcome::Accepted {
            self.outcome = Outcome::AttributeDiscard(text);
        }
    }

    fn treat_as_withdraw(&mut self, text: String) {
        if !matches!(self.outcome, Outcome::TreatAsWithdraw(_)) {
            self.outcome = Outcome::TreatAsWithdraw(text);
        }
    }

    /// Applies the rules that concern the whole message. `has_nlri` refers to the IPv4 NLRI field only.
    fn finish(mut self, has_nlri: bool, session: &Session) -> Result<ReceivedUpdate, Notification> {
        if let Some(code) = self.missing_attribute(has_nlri, session) {
            self.treat_as_withdraw(format!("{} is missing", attribute::label(code)));
        }
        // RFC 7606 §5.2: without reachable NLRI, the routes to treat as withdrawn cannot be identified.
        let has_reachable_nlri = has_nlri || self.has_seen(attribute::MP_REACH_NLRI);
        if !has_reachable_nlri && matches!(self.outcome, Outcome::TreatAsWithdraw(_)) {
            return Err(Notification::plain(error::MALFORMED_ATTRIBUTE_LIST));
        }
        Ok(ReceivedUpdate { announced: self.announced, withdrawn: self.withdrawn, outcome: self.outcome })
    }

    /// The first mandatory attribute that is not there (RFC 4271 §5, RFC 4760 §3, RFC 7606 §3(d)).
    fn missing_attribute(&self, has_nlri: bool, session: &Session) -> Option<u8> {
        let has_routes = has_nlri || self.has_supported_reach;
        let attributes = [
            (attribute::ORIGIN, has_routes),
            (attribute::AS_PATH, has_routes),
            (attribute::NEXT_HOP, has_nlri),
            (attribute::LOCAL_PREF, has_routes && session.ibgp),
        ];
        let (code, _) = attributes.into_iter().find(|&(code, is_mandatory)| is_mandatory && !self.has_seen(code))?;
        Some(code)
    }
}
