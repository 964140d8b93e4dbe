//! Validates a received UPDATE under RFC 7606. Its routes are only counted.
//!
//! Most attribute errors do not end the session: the attribute is discarded, or the routes are treated as withdrawn.

use crate::wire::bgp::attribute::{self, Attribute, AttributeError};
use crate::wire::bgp::notification::error;
use crate::wire::bgp::{Family, Notification, Outcome, ReceivedUpdate, Session, multiprotocol, prefix};
use crate::wire::reader::Reader;

/// # Errors
/// Returns the errors for which RFC 7606 requires a session reset: inconsistent lengths, malformed NLRI, an
/// unrecognized well-known attribute, or a duplicate or malformed multiprotocol attribute.
pub(in crate::wire::bgp) fn decode(body: &[u8], session: &Session) -> Result<ReceivedUpdate, Notification> {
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
