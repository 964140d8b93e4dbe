//! Packs routes with equal attributes, and withdrawals of one family, into as few UPDATEs as possible (RFC 4271 §4.3).

use ipnetwork::IpNetwork;

use super::header::{self, MAX_LEN};
use super::{Family, MessageType, Route, Session, Update, prefix, update};

/// Packs updates into messages. Only consecutive updates are combined, so their order is preserved.
#[derive(Debug)]
pub struct Packer<'a> {
    session: &'a Session,
    /// The finished messages.
    bytes: Vec<u8>,
    partial: Option<PartialMessage>,
    /// The number of messages, including `partial`.
    pub messages: u64,
}

/// A message that can still accept prefixes.
#[derive(Debug)]
struct PartialMessage {
    /// The update that started the message. Later ones contribute only their prefix.
    first: Update,
    /// The encoding of `first` on its own.
    first_encoded: Vec<u8>,
    /// All prefixes, including that of `first`.
    prefixes: Vec<IpNetwork>,
    /// The message's length so far.
    len: usize,
}

impl<'a> Packer<'a> {
    /// Creates an empty packer for a session.
    #[must_use]
    pub const fn new(session: &'a Session) -> Self {
        Self { session, bytes: Vec::new(), partial: None, messages: 0 }
    }

    /// Appends an update.
    pub fn push(&mut self, update: Update) {
        if let (Some(prefix), Some(partial)) = (prefix_of(&update), &mut self.partial)
            && partial.can_append(&update, prefix)
        {
            partial.len += prefix::len(prefix);
            partial.prefixes.push(prefix);
            return;
        }

        self.flush_partial();
        self.messages += 1;
        let first_encoded = header::frame(MessageType::Update, &update::encode(&update, self.session));
        match prefix_of(&update) {
            Some(prefix) => {
                let len = first_encoded.len();
                self.partial = Some(PartialMessage { first: update, first_encoded, prefixes: vec![prefix], len });
            }
            None => self.bytes.extend(first_encoded),
        }
    }

    /// The number of messages so far.
    #[must_use]
    pub const fn messages(&self) -> u64 {
        self.messages
    }

    /// The number of bytes so far.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len() + self.partial.as_ref().map_or(0, |partial| partial.len)
    }

    /// Whether no update has been added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the encoded messages.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.flush_partial();
        self.bytes
    }

    fn flush_partial(&mut self) {
        let Some(PartialMessage { first, first_encoded, prefixes, .. }) = self.partial.take() else { return };
        if prefixes.len() == 1 {
            return self.bytes.extend(first_encoded);
        }
        let body = update::encode_all(&first, &prefixes, self.session);
        self.bytes.extend(header::frame(MessageType::Update, &body));
    }
}

impl PartialMessage {
    fn can_append(&self, update: &Update, prefix: IpNetwork) -> bool {
        /// An attribute longer than 255 octets needs a second length octet (RFC 4271 §4.3).
        const EXTENDED_LENGTH_OCTET: usize = 1;
        let is_compatible = match (&self.first, update) {
            (Update::Announce(first), Update::Announce(route)) => has_same_attributes(first, route),
            (Update::Withdraw(first), Update::Withdraw(_)) => Family::of(*first) == Family::of(prefix),
            (Update::Announce(_) | Update::Withdraw(_) | Update::EndOfRib(_), _) => false,
        };
        is_compatible && self.len + prefix::len(prefix) + EXTENDED_LENGTH_OCTET <= MAX_LEN
    }
}

const fn prefix_of(update: &Update) -> Option<IpNetwork> {
    match update {
        Update::Announce(route) => Some(route.prefix),
        Update::Withdraw(prefix) => Some(*prefix),
        Update::EndOfRib(_) => None,
    }
}

/// Whether two routes have the same family and path attributes.
fn has_same_attributes(one: &Route, other: &Route) -> bool {
    let Route { prefix, origin, next_hop, as_path, med, local_pref, communities } = one;
    Family::of(*prefix) == Family::of(other.prefix)
        && *origin == other.origin
        && *next_hop == other.next_hop
        && *as_path == other.as_path
        && *med == other.med
        && *local_pref == other.local_pref
        && *communities == other.communities
}
