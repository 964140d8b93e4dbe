//! Encodes an nftables transaction on one table.
//!
//! The crates for this link the C library libnftnl, run the `nft` program, or are licensed under the GPL.

use std::time::Duration;

use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, Expressions, Hook, HookNumber, InetHookNumber, ListAttribute,
    NfTablesMessage, RuleAttribute, RuleMessage, SetAttribute, SetElementAttribute, SetElementFlags, SetElementList,
    SetElementMessage, SetFlags, SetMessage, TableAttribute, TableFlags, TableMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily, NetfilterSubsystem};
use rtnetlink::packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage};

use crate::net::netlink::SEQUENCE;
use vipcast_base::ip_version::IpVersion;

const NFNETLINK_V0: u8 = 0;
/// Keeps the element list below the 64 KiB limit of a netlink attribute.
const ELEMENTS_PER_MESSAGE: usize = 1000;

// Data types of the `nft` tool. A concatenation packs the type of each part into TYPE_BITS bits.
const TYPE_IPADDR: u32 = 7;
const TYPE_IP6ADDR: u32 = 8;
const TYPE_INET_PROTOCOL: u32 = 12;
const TYPE_INET_SERVICE: u32 = 13;
const TYPE_BITS: u32 = 6;

/// What a base chain may do: filter packets, translate addresses, or cause a new route lookup by changing the mark.
#[derive(Clone, Copy)]
pub(super) enum ChainType {
    Filter,
    Nat,
    Route,
}

/// The key of a set.
#[derive(Clone, Copy)]
pub(super) struct KeyType {
    /// Ignored by the kernel; `nft list` uses it to format the elements.
    pub(super) datatype: u32,
    /// In bytes.
    pub(super) length: u32,
}

impl KeyType {
    pub(super) const fn address(family: IpVersion) -> Self {
        match family {
            IpVersion::V4 => Self { datatype: TYPE_IPADDR, length: 4 },
            IpVersion::V6 => Self { datatype: TYPE_IP6ADDR, length: 16 },
        }
    }

    /// `ipv4_addr . inet_service`, or the same for IPv6.
    pub(super) const fn socket_address(family: IpVersion) -> Self {
        let address = Self::address(family);
        Self { datatype: (address.datatype << TYPE_BITS) | TYPE_INET_SERVICE, length: address.length + 4 }
    }

    /// Two socket addresses.
    pub(super) const fn connection(family: IpVersion) -> Self {
        let end = Self::socket_address(family);
        Self { datatype: (end.datatype << (2 * TYPE_BITS)) | end.datatype, length: 2 * end.length }
    }

    /// `inet_proto . inet_service`. Each part is padded to four bytes.
    pub(super) const PROTOCOL_AND_PORT: Self =
        Self { datatype: (TYPE_INET_PROTOCOL << TYPE_BITS) | TYPE_INET_SERVICE, length: 8 };

    /// `ipv4_addr . inet_proto . inet_service`, or the same for IPv6.
    pub(super) const fn address_protocol_and_port(family: IpVersion) -> Self {
        let address = Self::address(family);
        Self {
            datatype: (address.datatype << (2 * TYPE_BITS)) | Self::PROTOCOL_AND_PORT.datatype,
            length: address.length + Self::PROTOCOL_AND_PORT.length,
        }
    }
}

/// A range of keys in an interval set.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Interval {
    pub(super) first: Vec<u8>,
    /// The key after the last one, or `None` if the range ends the key space.
    pub(super) end: Option<Vec<u8>>,
}

/// Messages that the kernel applies completely or not at all.
pub(super) struct Batch {
    family: NetfilterProtoFamily,
    table: String,
    bytes: Vec<u8>,
    /// The kernel requires an ID for each new set, which is unique within the transaction.
    last_set_id: u32,
}

impl Batch {
    pub(super) fn begin(table: &str) -> Self {
        Self::begin_in(NetfilterProtoFamily::Inet, table)
    }

    pub(super) fn begin_in(family: NetfilterProtoFamily, table: &str) -> Self {
        let mut batch = Self { family, table: table.to_owned(), bytes: Vec::new(), last_set_id: 0 };
        batch.push_control(ControlMessage::BatchBegin);
        batch
    }

    pub(super) fn end(mut self) -> Vec<u8> {
        self.push_control(ControlMessage::BatchEnd);
        self.bytes
    }

    /// Returns the batch without its end marker. The kernel reports the errors in such a batch, and then discards it.
    pub(super) fn dry_run(self) -> Vec<u8> {
        self.bytes
    }

    pub(super) fn delete_table(&mut self) {
        let attributes = vec![TableAttribute::Name(self.table.clone())];
        self.push_request(NfTablesMessage::DeleteTable(TableMessage { attributes }), 0);
    }

    /// Adds a table that disappears with the socket.
    pub(super) fn add_table(&mut self) {
        self.add_table_with(TableFlags::Owner);
    }

    /// Adds a table that outlives the process. Has no effect if the table exists.
    pub(super) fn add_persistent_table(&mut self) {
        self.add_table_with(TableFlags::empty());
    }

    fn add_table_with(&mut self, flags: TableFlags) {
        let attributes = vec![TableAttribute::Name(self.table.clone()), TableAttribute::Flags(flags)];
        self.push_request(NfTablesMessage::NewTable(TableMessage { attributes }), NLM_F_CREATE);
    }

    /// Deletes all rules, and the anonymous sets. Unlike with a new table, no packet can miss both versions of a chain.
    pub(super) fn flush_table(&mut self) {
        let attributes = vec![RuleAttribute::Table(self.table.clone())];
        self.push_request(NfTablesMessage::DeleteRule(RuleMessage { attributes }), 0);
    }

    /// Adds a set that exactly one rule must use, and that is deleted with it. Returns its name.
    ///
    /// It must not be empty, because `nft` cannot load its own listing of such a set.
    pub(super) fn add_anonymous_set(&mut self, key: KeyType, elements: impl Iterator<Item = Vec<u8>>) -> String {
        let name = anonymous_name();
        let flags = SetAttribute::Flags(SetFlags::Anonymous | SetFlags::Constant);
        self.add_set_with(&name, key, [flags], elements.map(|key| vec![element_key(&key)]));
        name
    }

    /// Like [`Self::add_anonymous_set`], for ranges that do not overlap.
    pub(super) fn add_anonymous_interval_set(&mut self, key: KeyType, intervals: &[Interval]) -> String {
        let name = anonymous_name();
        let flags = SetAttribute::Flags(SetFlags::Anonymous | SetFlags::Constant | SetFlags::Interval);
        self.add_set_with(&name, key, [flags], interval_elements(intervals));
        name
    }

    pub(super) fn add_chain(&mut self, name: &str, kind: ChainType, hook: InetHookNumber, priority: i32) {
        let kind = match kind {
            ChainType::Filter => "filter",
            ChainType::Nat => "nat",
            ChainType::Route => "route",
        };
        let attributes = vec![
            ChainAttribute::Table(self.table.clone()),
            ChainAttribute::Name(name.to_owned()),
            ChainAttribute::Hook(vec![Hook::Number(HookNumber::Inet(hook)), Hook::Priority(priority.cast_unsigned())]),
            ChainAttribute::Type(kind.to_owned()),
        ];
        self.push_request(NfTablesMessage::NewChain(ChainMessage { attributes }), NLM_F_CREATE);
    }

    pub(super) fn add_rule(&mut self, chain: &str, statements: impl IntoIterator<Item = Vec<Expressions>>) {
        let attributes = vec![
            RuleAttribute::Table(self.table.clone()),
            RuleAttribute::Chain(chain.to_owned()),
            RuleAttribute::Expressions(statements.into_iter().flatten().map(Into::into).collect()),
        ];
        self.push_request(NfTablesMessage::NewRule(RuleMessage { attributes }), NLM_F_CREATE | NLM_F_APPEND);
    }

    pub(super) fn add_set(&mut self, name: &str, key: KeyType, elements: &[Vec<u8>]) {
        self.add_expiring_set(name, key, elements, None);
    }

    /// Adds a set whose elements expire after `lifetime`, if there is one.
    pub(super) fn add_expiring_set(
        &mut self,
        name: &str,
        key: KeyType,
        elements: &[Vec<u8>],
        lifetime: Option<Duration>,
    ) {
        let options = match lifetime {
            Some(lifetime) => vec![SetAttribute::Flags(SetFlags::Timeout), timeout(lifetime)],
            None => Vec::new(),
        };
        self.add_set_with(name, key, options, elements.iter().map(|key| vec![element_key(key)]));
    }

    /// Adds an empty set that rules fill. An element expires `lifetime` after its last update.
    pub(super) fn add_dynamic_set(&mut self, name: &str, key: KeyType, lifetime: Duration) {
        let flags = SetAttribute::Flags(SetFlags::Timeout | SetFlags::Eval);
        self.add_set_with(name, key, [flags, timeout(lifetime)], std::iter::empty());
    }

    /// Adds a set of ranges, which must not overlap.
    pub(super) fn add_interval_set(&mut self, name: &str, key: KeyType, intervals: &[Interval]) {
        self.add_set_with(name, key, [SetAttribute::Flags(SetFlags::Interval)], interval_elements(intervals));
    }

    fn add_set_with(
        &mut self,
        name: &str,
        key: KeyType,
        options: impl IntoIterator<Item = SetAttribute>,
        elements: impl Iterator<Item = Vec<SetElementAttribute>>,
    ) {
        self.last_set_id += 1;
        let mut attributes = vec![
            SetAttribute::Table(self.table.clone()),
            SetAttribute::Name(name.to_owned()),
            SetAttribute::KeyType(key.datatype),
            SetAttribute::KeyLen(key.length),
            SetAttribute::Id(self.last_set_id),
        ];
        attributes.extend(options);
        self.push_request(NfTablesMessage::NewSet(SetMessage { attributes }), NLM_F_CREATE);

        self.add_set_elements(name, elements);
    }

    fn add_set_elements(&mut self, name: &str, elements: impl Iterator<Item = Vec<SetElementAttribute>>) {
        let mut elements = elements.map(ListAttribute::Element).peekable();
        while elements.peek().is_some() {
            let attributes = vec![
                SetElementList::Table(self.table.clone()),
                SetElementList::Set(name.to_owned()),
                SetElementList::Elements(elements.by_ref().take(ELEMENTS_PER_MESSAGE).collect()),
            ];
            self.push_request(NfTablesMessage::NewSetElement(SetElementMessage { attributes }), NLM_F_CREATE);
        }
    }

    /// Adds `key` to a set, or deletes it. Deleting a missing key fails the transaction.
    pub(super) fn put_element(&mut self, set: &str, key: &[u8], is_member: bool) {
        let message = element_message(&self.table, set, key);
        if is_member {
            self.push_request(NfTablesMessage::NewSetElement(message), NLM_F_CREATE);
        } else {
            self.push_request(NfTablesMessage::DeleteSetElement(message), 0);
        }
    }

    fn push_control(&mut self, message: ControlMessage) {
        let subsystem = u8::from(NetfilterSubsystem::NfTables).into();
        let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, NFNETLINK_V0, subsystem);
        self.push(NetfilterMessage::new(header, message), 0);
    }

    fn push_request(&mut self, message: NfTablesMessage, flags: u16) {
        let header = NetfilterHeader::new(self.family, NFNETLINK_V0, 0);
        self.push(NetfilterMessage::new(header, message), flags);
    }

    fn push(&mut self, message: NetfilterMessage, flags: u16) {
        let mut message: NetlinkMessage<NetfilterMessage> = message.into();
        message.header.flags = NLM_F_REQUEST | flags;
        message.header.sequence_number = SEQUENCE;
        message.finalize();
        let mut bytes = vec![0; message.buffer_len()];
        message.serialize(&mut bytes);
        self.bytes.append(&mut bytes);
    }
}

/// A request for one element of a set, which fails with `ENOENT` if there is none. It is not part of a transaction.
pub(super) fn element_lookup(table: &str, set: &str, key: &[u8]) -> NetfilterMessage {
    let header = NetfilterHeader::new(NetfilterProtoFamily::Inet, NFNETLINK_V0, 0);
    NetfilterMessage::new(header, NfTablesMessage::GetSetElement(element_message(table, set, key)))
}

fn element_message(table: &str, set: &str, key: &[u8]) -> SetElementMessage {
    let attributes = vec![
        SetElementList::Table(table.to_owned()),
        SetElementList::Set(set.to_owned()),
        SetElementList::Elements(vec![ListAttribute::Element(vec![element_key(key)])]),
    ];
    SetElementMessage { attributes }
}

/// The request that dumps the elements of a set.
pub(super) fn element_dump(family: NetfilterProtoFamily, table: &str, set: &str) -> NetfilterMessage {
    let attributes = vec![SetElementList::Table(table.to_owned()), SetElementList::Set(set.to_owned())];
    let header = NetfilterHeader::new(family, NFNETLINK_V0, 0);
    NetfilterMessage::new(header, NfTablesMessage::GetSetElement(SetElementMessage { attributes }))
}

/// The lifetime of a set's elements, which the kernel takes in milliseconds.
fn timeout(lifetime: Duration) -> SetAttribute {
    SetAttribute::Timeout(u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX))
}

fn anonymous_name() -> String {
    format!("__set{}", rand::random::<u32>())
}

fn interval_elements(intervals: &[Interval]) -> impl Iterator<Item = Vec<SetElementAttribute>> {
    intervals.iter().flat_map(|interval| {
        let start = vec![element_key(&interval.first)];
        let end = interval.end.as_deref().map(interval_end);
        std::iter::once(start).chain(end)
    })
}

fn interval_end(key: &[u8]) -> Vec<SetElementAttribute> {
    vec![element_key(key), SetElementAttribute::Flags(SetElementFlags::IntervalEnd)]
}

fn element_key(key: &[u8]) -> SetElementAttribute {
    SetElementAttribute::Key(DataAttribute::Value(key.to_vec()))
}
