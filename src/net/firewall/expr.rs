//! Compiles nftables matches and statements to kernel expressions. The comments give the equivalent `nft` syntax.

use std::net::IpAddr;

use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    ChecksumType, Cmp, DataAttribute, Expressions, Immediate, Lookup, Meta, MetaKey, Operator, Payload, Register,
    Verdict, VerdictAttribute,
};
use rtnetlink::packet_core::DefaultNla;

// netlink-packet-netfilter has no types for `nat` and `ct`. These attributes are from linux/netfilter/nf_tables.h.
const NFTA_NAT_TYPE: u16 = 1;
const NFTA_NAT_FAMILY: u16 = 2;
const NFTA_NAT_REG_PROTO_MIN: u16 = 5;
pub(super) const NFTA_CT_DREG: u16 = 1;
pub(super) const NFTA_CT_KEY: u16 = 2;
pub(super) const NFTA_CT_DIRECTION: u16 = 3;
pub(super) const IP_CT_DIR_ORIGINAL: u8 = 0;
const IP_CT_DIR_REPLY: u8 = 1;

const IPV4_DESTINATION_OFFSET: u32 = 16;
const IPV6_DESTINATION_OFFSET: u32 = 24;
/// The same in TCP, UDP and SCTP.
const DESTINATION_PORT_OFFSET: u32 = 2;
const TCP_CHECKSUM_OFFSET: u32 = 16;
const PORT_LENGTH: u32 = 2;

/// Every statement starts at this register. Longer values continue in the following registers.
pub(super) const REGISTER: Register = Register::Reg32_00;
const REGISTER_LENGTH: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    V4,
    V6,
}

impl Family {
    pub(super) const fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    pub(super) fn nfproto(self) -> u8 {
        u8::from(match self {
            Self::V4 => NetfilterProtoFamily::IPv4,
            Self::V6 => NetfilterProtoFamily::IPv6,
        })
    }
}

/// A value that a rule reads from the packet or from its conntrack entry.
#[derive(Clone, Copy)]
pub(super) enum Field {
    /// `meta nfproto`
    Family,
    /// `meta l4proto`
    Protocol,
    /// `ip daddr` or `ip6 daddr`
    Destination(Family),
    /// `th dport`
    DestinationPort,
    /// `ct direction`
    Direction,
    /// `ct original proto-dst`: the destination port before DNAT.
    OriginalPort,
    /// `ct reply proto-src`: the destination port after DNAT.
    TranslatedPort,
}

impl Field {
    /// The bytes that it occupies in registers and in a concatenated set key.
    pub(super) const fn padded_length(self) -> u32 {
        if matches!(self, Self::Destination(Family::V6)) { 4 * REGISTER_LENGTH } else { REGISTER_LENGTH }
    }

    /// `FIELD == VALUE`
    pub(super) fn is(self, value: &[u8]) -> Vec<Expressions> {
        self.compare(Operator::Equal, value)
    }

    /// `FIELD != VALUE`
    pub(super) fn is_not(self, value: &[u8]) -> Vec<Expressions> {
        self.compare(Operator::NotEqual, value)
    }

    fn compare(self, operator: Operator, value: &[u8]) -> Vec<Expressions> {
        let value = Cmp::Data(DataAttribute::Value(value.to_vec()));
        vec![
            self.load(REGISTER.into()),
            Expressions::Cmp(vec![Cmp::SourceRegister(REGISTER), Cmp::Op(operator), value]),
        ]
    }

    fn load(self, register: u32) -> Expressions {
        let meta = |key| Expressions::Meta(vec![Meta::DestinationRegister(register.into()), Meta::Key(key)]);
        let payload = |base: i32, offset, length| {
            Expressions::Payload(vec![
                Payload::DestinationRegister(register.into()),
                Payload::Base(base.cast_unsigned()),
                Payload::Offset(offset),
                Payload::Len(length),
            ])
        };
        let address = |offset| payload(libc::NFT_PAYLOAD_NETWORK_HEADER, offset, self.padded_length());
        let conntrack = |key: i32, direction: Option<u8>| {
            let mut attributes = vec![be32(NFTA_CT_DREG, register), be32(NFTA_CT_KEY, key.cast_unsigned())];
            attributes.extend(direction.map(|direction| DefaultNla::new(NFTA_CT_DIRECTION, vec![direction])));
            Expressions::Other { expression_type: "ct".to_owned(), attributes }
        };
        match self {
            Self::Family => meta(MetaKey::Nfproto),
            Self::Protocol => meta(MetaKey::L4Proto),
            Self::Destination(Family::V4) => address(IPV4_DESTINATION_OFFSET),
            Self::Destination(Family::V6) => address(IPV6_DESTINATION_OFFSET),
            Self::DestinationPort => payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, DESTINATION_PORT_OFFSET, PORT_LENGTH),
            Self::Direction => conntrack(libc::NFT_CT_DIRECTION, None),
            Self::OriginalPort => conntrack(libc::NFT_CT_PROTO_DST, Some(IP_CT_DIR_ORIGINAL)),
            Self::TranslatedPort => conntrack(libc::NFT_CT_PROTO_SRC, Some(IP_CT_DIR_REPLY)),
        }
    }
}

/// `FIELD . FIELD … @SET`
pub(super) fn in_set(fields: &[Field], set: &str) -> Vec<Expressions> {
    let (mut expressions, mut register) = (Vec::new(), u32::from(REGISTER));
    for field in fields {
        expressions.push(field.load(register));
        register += field.padded_length() / REGISTER_LENGTH;
    }
    expressions.push(Expressions::Lookup(vec![Lookup::Set(set.to_owned()), Lookup::SourceRegister(REGISTER)]));
    expressions
}

/// `accept` for `NF_ACCEPT`, `drop` for `NF_DROP`
pub(super) fn verdict(code: i32) -> Vec<Expressions> {
    let code = VerdictAttribute::Code(Verdict::Other(code.cast_unsigned()));
    vec![immediate(Register::Verdict, DataAttribute::Verdict(vec![code]))]
}

/// `dnat to :PORT`. Unlike `redirect`, it keeps the address, so it also works on an unnumbered interface.
pub(super) fn dnat_to_port(family: Family, port: u16) -> Vec<Expressions> {
    let attributes = vec![
        be32(NFTA_NAT_TYPE, libc::NFT_NAT_DNAT.cast_unsigned()),
        be32(NFTA_NAT_FAMILY, family.nfproto().into()),
        be32(NFTA_NAT_REG_PROTO_MIN, REGISTER.into()),
    ];
    vec![load_port(port), Expressions::Other { expression_type: "nat".to_owned(), attributes }]
}

/// `tcp dport set PORT`
pub(super) fn set_tcp_port(port: u16) -> Vec<Expressions> {
    let write = Expressions::Payload(vec![
        Payload::SourceRegister(REGISTER),
        Payload::Base(libc::NFT_PAYLOAD_TRANSPORT_HEADER.cast_unsigned()),
        Payload::Offset(DESTINATION_PORT_OFFSET),
        Payload::Len(PORT_LENGTH),
        Payload::CsumType(ChecksumType::Inet),
        Payload::CsumOffset(TCP_CHECKSUM_OFFSET),
    ]);
    vec![load_port(port), write]
}

fn load_port(port: u16) -> Expressions {
    immediate(REGISTER, DataAttribute::Value(port.to_be_bytes().to_vec()))
}

fn immediate(register: Register, data: DataAttribute) -> Expressions {
    Expressions::Immediate(vec![Immediate::DestinationRegister(register), Immediate::Data(data)])
}

pub(super) fn be32(kind: u16, value: u32) -> DefaultNla {
    DefaultNla::new(kind, value.to_be_bytes().to_vec())
}
