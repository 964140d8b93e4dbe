//! Reads annotations and collects an error for each invalid one. Performs no I/O.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use ipnetwork::IpNetwork;

use super::{PROTOCOLS, ServiceObject};
use vipcast_base::message::Message;
use vipcast_settings::{listed, shortened};

/// The maximum length of a list of ports or networks.
const MAX_ITEMS: usize = 256;

/// Protocol numbers with ports. An empty list means all protocols and ports.
pub(crate) type Ports = BTreeSet<(u8, u16)>;

/// The annotations of one Service. Each method returns `None` after it has recorded an error.
pub(crate) struct Annotations<'a> {
    pub(crate) object: &'a ServiceObject,
    /// Collects the messages for the Service's Events.
    pub(crate) errors: &'a mut Vec<Message>,
}

impl<'a> Annotations<'a> {
    /// The trimmed value; empty if the annotation is missing.
    pub(crate) fn text(&self, key: &str) -> &'a str {
        self.object.annotations.get(key).map_or("", |text| text.trim())
    }

    /// Records that `value` is invalid. Always returns `None`, so that a parser can return the call.
    pub(crate) fn invalid<T>(&mut self, key: &str, value: &str, expected: &str) -> Option<T> {
        let cause = format!("{key}: {} is invalid and has no effect", shortened(value));
        self.reject(Message::new(cause, format!("expected {expected}")))
    }

    /// Records an error if a list has more than `limit` items. `noun` is the plural for them.
    pub(crate) fn check_length(&mut self, key: &str, count: usize, limit: usize, noun: &str) -> Option<()> {
        if count <= limit {
            return Some(());
        }
        let cause = format!("{key}: has {count} {noun}, so it has no effect");
        self.reject(Message::new(cause, format!("the limit is {limit}")))
    }

    fn reject<T>(&mut self, error: Message) -> Option<T> {
        if !self.errors.contains(&error) {
            self.errors.push(error);
        }
        None
    }

    /// Parses `true` or `false`. A missing annotation is `false`.
    pub(crate) fn switch(&mut self, key: &str) -> Option<bool> {
        match self.text(key) {
            "true" => Some(true),
            "false" | "" => Some(false),
            other => self.invalid(key, other, "true or false"),
        }
    }

    pub(crate) fn ports(&mut self, key: &str) -> Option<Ports> {
        self.list(key, "ports such as tcp:443,udp:5060,sctp:2905", parse_port)
    }

    pub(crate) fn networks(&mut self, key: &str) -> Option<BTreeSet<IpNetwork>> {
        self.list(key, "networks such as 192.0.2.0/24,2001:db8::/32", |item| item.parse().ok())
    }

    /// One invalid item invalidates the list, because a shorter one would select other traffic.
    fn list<T: Ord>(&mut self, key: &str, expected: &str, parse: impl Fn(&str) -> Option<T>) -> Option<BTreeSet<T>> {
        let text = self.text(key);
        let expected = format!("up to {MAX_ITEMS} {expected}");
        self.check_length(key, listed(text).count(), MAX_ITEMS, "entries")?;

        let mut values = BTreeSet::new();
        for item in listed(text) {
            let Some(value) = parse(item) else { return self.invalid(key, item, &expected) };
            values.insert(value);
        }
        Some(values)
    }
}

/// Parses `PROTOCOL:PORT` into the protocol's number and the port.
fn parse_port(text: &str) -> Option<(u8, u16)> {
    let (protocol, port) = text.split_once(':')?;
    let (_, number) = PROTOCOLS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(protocol))?;
    let port: NonZeroU16 = port.parse().ok()?;
    Some((number, port.get()))
}
