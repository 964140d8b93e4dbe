//! Encodes an nftables transaction on one table of the `inet` family.

use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, Expressions, Hook, HookNumber, InetHookNumber, ListAttribute,
    NfTablesMessage, RuleAttribute, RuleMessage, SetAttribute, SetElementAttribute, SetElementList, SetElementMessage,
    SetMessage, TableAttribute, TableFlags, TableMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily, NetfilterSubsystem};
use rtnetlink::packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage};

const NFNETLINK_V0: u8 = 0;
/// Keeps the element list below the 64 KiB limit of a netlink attribute.
const ELEMENTS_PER_MESSAGE: usize = 1000;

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

/// Messages that the kernel applies completely or not at all.
pub(super) struct Batch {
    table: String,
    bytes: Vec<u8>,
    last_set_id: u32,
}

impl Batch {
    pub(super) fn begin(table: &str) -> Self {
        let mut batch = Self { table: table.to_owned(), bytes: Vec::new(), last_set_id: 0 };
        batch.control(ControlMessage::BatchBegin);
        batch
    }

    pub(super) fn end(mut self) -> Vec<u8> {
        self.control(ControlMessage::BatchEnd);
        self.bytes
    }

    pub(super) fn delete_table(&mut self) {
        let attributes = vec![TableAttribute::Name(self.table.clone())];
        self.request(NfTablesMessage::DeleteTable(TableMessage { attributes }), 0);
    }

    pub(super) fn add_table(&mut self) {
        let attributes = vec![TableAttribute::Name(self.table.clone()), TableAttribute::Flags(TableFlags::Owner)];
        self.request(NfTablesMessage::NewTable(TableMessage { attributes }), NLM_F_CREATE);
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
        self.request(NfTablesMessage::NewChain(ChainMessage { attributes }), NLM_F_CREATE);
    }

    pub(super) fn add_rule(&mut self, chain: &str, statements: impl IntoIterator<Item = Vec<Expressions>>) {
        let attributes = vec![
            RuleAttribute::Table(self.table.clone()),
            RuleAttribute::Chain(chain.to_owned()),
            RuleAttribute::Expressions(statements.into_iter().flatten().map(Into::into).collect()),
        ];
        self.request(NfTablesMessage::NewRule(RuleMessage { attributes }), NLM_F_CREATE | NLM_F_APPEND);
    }

    pub(super) fn add_set(&mut self, name: &str, key: KeyType, elements: &[Vec<u8>]) {
        self.last_set_id += 1;
        let attributes = vec![
            SetAttribute::Table(self.table.clone()),
            SetAttribute::Name(name.to_owned()),
            SetAttribute::KeyType(key.datatype),
            SetAttribute::KeyLen(key.length),
            SetAttribute::Id(self.last_set_id),
        ];
        self.request(NfTablesMessage::NewSet(SetMessage { attributes }), NLM_F_CREATE);
        for chunk in elements.chunks(ELEMENTS_PER_MESSAGE) {
            let element = |key| ListAttribute::Element(vec![SetElementAttribute::Key(DataAttribute::Value(key))]);
            let attributes = vec![
                SetElementList::Table(self.table.clone()),
                SetElementList::Set(name.to_owned()),
                SetElementList::Elements(chunk.iter().cloned().map(element).collect()),
            ];
            self.request(NfTablesMessage::NewSetElement(SetElementMessage { attributes }), NLM_F_CREATE);
        }
    }

    fn control(&mut self, message: ControlMessage) {
        let subsystem = u8::from(NetfilterSubsystem::NfTables).into();
        let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, NFNETLINK_V0, subsystem);
        self.push(NetfilterMessage::new(header, message), 0);
    }

    fn request(&mut self, message: NfTablesMessage, flags: u16) {
        let header = NetfilterHeader::new(NetfilterProtoFamily::Inet, NFNETLINK_V0, 0);
        self.push(NetfilterMessage::new(header, message), flags);
    }

    fn push(&mut self, message: NetfilterMessage, flags: u16) {
        let mut message: NetlinkMessage<NetfilterMessage> = message.into();
        message.header.flags = NLM_F_REQUEST | flags;
        message.finalize();
        let mut bytes = vec![0; message.buffer_len()];
        message.serialize(&mut bytes);
        self.bytes.append(&mut bytes);
    }
}
