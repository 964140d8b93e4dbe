//! Compiles nftables matches and statements to kernel expressions. The comments give the equivalent `nft` syntax.
//!
//! The kernel runs a rule on a small register machine. A match loads a [`Field`] into a register and compares it, and a
//! failed comparison ends the rule.

use std::net::IpAddr;

use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    Bitwise, ChecksumType, Cmp, DataAttribute, Expressions, Immediate, Lookup, Meta, MetaKey, Operator, Payload,
    Register, Verdict, VerdictAttribute,
};
use rtnetlink::packet_core::DefaultNla;

use crate::net::fwmark::Fwmark;
use vipcast_base::ip_version::IpVersion;

pub(super) const IPPROTO_TCP: u8 = 6;

// netlink-packet-netfilter has no types for `nat`, `ct`, `dynset` and others. These attributes are from
// linux/netfilter/nf_tables.h.
const NFTA_NAT_TYPE: u16 = 1;
const NFTA_NAT_FAMILY: u16 = 2;
const NFTA_NAT_REG_ADDR_MIN: u16 = 3;
const NFTA_NAT_REG_PROTO_MIN: u16 = 5;
const NFTA_DYNSET_SET_NAME: u16 = 1;
const NFTA_DYNSET_OP: u16 = 3;
const NFTA_DYNSET_SREG_KEY: u16 = 4;
const NFTA_EXTHDR_TYPE: u16 = 2;
const NFTA_EXTHDR_OFFSET: u16 = 3;
const NFTA_EXTHDR_LEN: u16 = 4;
const NFTA_EXTHDR_OP: u16 = 6;
const NFTA_EXTHDR_SREG: u16 = 7;
const NFT_EXTHDR_OP_TCPOPT: u32 = 1;
const NFTA_DUP_SREG_ADDR: u16 = 1;
const NFTA_REJECT_TYPE: u16 = 1;
const NFTA_CT_DREG: u16 = 1;
const NFTA_CT_KEY: u16 = 2;
const NFTA_CT_DIRECTION: u16 = 3;
const NFTA_CT_SREG: u16 = 4;
pub(super) const IP_CT_DIR_ORIGINAL: u8 = 0;
const IP_CT_DIR_REPLY: u8 = 1;
const NFTA_FIB_DREG: u16 = 1;
const NFTA_FIB_RESULT: u16 = 2;
const NFTA_FIB_FLAGS: u16 = 3;
const NFT_FIB_RESULT_OIF: u32 = 1;
const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
const NFTA_FIB_F_SADDR: u32 = 1;
const NFTA_FIB_F_DADDR: u32 = 2;

// The bits of `ct state`.
pub(super) const INVALID: u32 = 1;
pub(super) const ESTABLISHED: u32 = 2;
pub(super) const RELATED: u32 = 4;
pub(super) const NEW: u32 = 8;
pub(super) const UNTRACKED: u32 = 64;

const IPV4_SOURCE_OFFSET: u32 = 12;
const IPV6_SOURCE_OFFSET: u32 = 8;
const IPV4_DESTINATION_OFFSET: u32 = 16;
const IPV6_DESTINATION_OFFSET: u32 = 24;
/// The same in TCP, UDP and SCTP.
const DESTINATION_PORT_OFFSET: u32 = 2;
const TCP_CHECKSUM_OFFSET: u32 = 16;
const TCP_FLAGS_OFFSET: u32 = 13;
pub(super) const TCP_FIN: u8 = 1;
pub(super) const TCP_SYN: u8 = 2;
pub(super) const TCP_RST: u8 = 4;
pub(super) const TCP_ACK: u8 = 16;
const IPV4_TTL_OFFSET: u32 = 8;
const IPV4_CHECKSUM_OFFSET: u32 = 10;
const IPV6_HOP_LIMIT_OFFSET: u32 = 7;
const TCP_OPTION_MSS: u8 = 2;
/// The value follows the option's kind and length.
const MSS_VALUE_OFFSET: u32 = 2;
const MSS_VALUE_LENGTH: u32 = 2;
const PORT_LENGTH: u32 = 2;
const TCP_FLAGS_LENGTH: u32 = 1;
const IPV6_ADDRESS_LENGTH: u32 = 16;

/// Every statement starts at this register. Longer values continue in the following registers.
const REGISTER: Register = Register::Reg32_00;
const REGISTER_LENGTH: u32 = 4;

/// The expressions of one match or statement. A rule is a sequence of these.
pub(super) type Statement = Vec<Expressions>;

/// `meta nfproto FAMILY`
pub(super) fn in_family(version: IpVersion) -> Statement {
    Field::Family.is(&[nfproto(version)])
}

pub(super) fn nfproto(version: IpVersion) -> u8 {
    u8::from(match version {
        IpVersion::V4 => NetfilterProtoFamily::IPv4,
        IpVersion::V6 => NetfilterProtoFamily::IPv6,
    })
}

/// A value that a rule reads from the packet or from its conntrack entry.
#[derive(Clone, Copy)]
pub(super) enum Field {
    /// `meta nfproto`
    Family,
    /// `meta l4proto`
    Protocol,
    /// `iifname`
    InputName,
    /// `oifname`
    OutputName,
    /// `ip saddr` or `ip6 saddr`
    Source(IpVersion),
    /// `ct original ip saddr`: the source before SNAT.
    OriginalSource(IpVersion),
    /// `ct original ip daddr`: the destination before DNAT.
    OriginalDestination(IpVersion),
    /// `ct reply ip daddr`: the source after SNAT.
    TranslatedSource(IpVersion),
    /// `ct status`
    Status,
    /// `ct state`
    State,
    /// `ip ttl` or `ip6 hoplimit`
    Ttl(IpVersion),
    /// `th sport`
    SourcePort,
    /// `icmp type` or `icmpv6 type`
    IcmpType,
    /// `icmp code` or `icmpv6 code`
    IcmpCode,
    /// `tcp flags`
    TcpFlags,
    /// `ip daddr` or `ip6 daddr`
    Destination(IpVersion),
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
    /// The bytes that it occupies in registers and in a concatenated set key. This is not accurate for interface names
    /// and IPv6 addresses from conntrack, so such a field must come last in a key.
    pub(super) const fn padded_length(self) -> u32 {
        if matches!(self, Self::Source(IpVersion::V6) | Self::Destination(IpVersion::V6)) {
            IPV6_ADDRESS_LENGTH
        } else {
            REGISTER_LENGTH
        }
    }

    /// `FIELD == VALUE`
    pub(super) fn is(self, value: &[u8]) -> Statement {
        self.compare(Operator::Equal, value)
    }

    /// `FIELD != VALUE`
    pub(super) fn is_not(self, value: &[u8]) -> Statement {
        self.compare(Operator::NotEqual, value)
    }

    /// `FIELD & BITS == 0`, for a field of 32 bits in host byte order.
    pub(super) fn lacks(self, bits: u32) -> Statement {
        vec![self.load(REGISTER.into()), and_xor(bits, 0), compare_u32(Operator::Equal, 0)]
    }

    /// `FIELD & BITS != 0`
    pub(super) fn has_any(self, bits: &[u8]) -> Statement {
        let zero = vec![0; bits.len()];
        let value = Cmp::Data(DataAttribute::Value(zero.clone()));
        let is_set = Expressions::Cmp(vec![Cmp::SourceRegister(REGISTER), Cmp::Op(Operator::NotEqual), value]);
        vec![self.load(REGISTER.into()), bitwise(bits.to_vec(), zero), is_set]
    }

    /// `FIELD NAME`
    pub(super) fn is_interface(self, name: &str) -> Statement {
        self.is(&padded_name(name))
    }

    fn compare(self, operator: Operator, value: &[u8]) -> Statement {
        let value = Cmp::Data(DataAttribute::Value(value.to_vec()));
        vec![
            self.load(REGISTER.into()),
            Expressions::Cmp(vec![Cmp::SourceRegister(REGISTER), Cmp::Op(operator), value]),
        ]
    }

    /// Loads the field into `register`, and into the following ones if it is longer.
    fn load(self, register: u32) -> Expressions {
        let meta = |key| load_meta(register, key);
        let conntrack = |key, direction| load_conntrack(register, key, direction);
        let address = |offset| load_payload(register, libc::NFT_PAYLOAD_NETWORK_HEADER, offset, self.padded_length());
        let transport = |offset, length| load_payload(register, libc::NFT_PAYLOAD_TRANSPORT_HEADER, offset, length);

        match self {
            Self::Family => meta(MetaKey::Nfproto),
            Self::Protocol => meta(MetaKey::L4Proto),
            Self::InputName => meta(MetaKey::Iifname),
            Self::OutputName => meta(MetaKey::Oifname),
            Self::Source(IpVersion::V4) => address(IPV4_SOURCE_OFFSET),
            Self::Source(IpVersion::V6) => address(IPV6_SOURCE_OFFSET),
            Self::OriginalSource(IpVersion::V4) => conntrack(libc::NFT_CT_SRC_IP, Some(IP_CT_DIR_ORIGINAL)),
            Self::OriginalSource(IpVersion::V6) => conntrack(libc::NFT_CT_SRC_IP6, Some(IP_CT_DIR_ORIGINAL)),
            Self::OriginalDestination(IpVersion::V4) => conntrack(libc::NFT_CT_DST_IP, Some(IP_CT_DIR_ORIGINAL)),
            Self::OriginalDestination(IpVersion::V6) => conntrack(libc::NFT_CT_DST_IP6, Some(IP_CT_DIR_ORIGINAL)),
            Self::TranslatedSource(IpVersion::V4) => conntrack(libc::NFT_CT_DST_IP, Some(IP_CT_DIR_REPLY)),
            Self::TranslatedSource(IpVersion::V6) => conntrack(libc::NFT_CT_DST_IP6, Some(IP_CT_DIR_REPLY)),
            Self::Status => conntrack(libc::NFT_CT_STATUS, None),
            Self::State => conntrack(libc::NFT_CT_STATE, None),
            Self::Ttl(IpVersion::V4) => load_payload(register, libc::NFT_PAYLOAD_NETWORK_HEADER, IPV4_TTL_OFFSET, 1),
            Self::Ttl(IpVersion::V6) => {
                load_payload(register, libc::NFT_PAYLOAD_NETWORK_HEADER, IPV6_HOP_LIMIT_OFFSET, 1)
            }
            Self::SourcePort => transport(0, PORT_LENGTH),
            Self::IcmpType => transport(0, 1),
            Self::IcmpCode => transport(1, 1),
            Self::TcpFlags => transport(TCP_FLAGS_OFFSET, TCP_FLAGS_LENGTH),
            Self::Destination(IpVersion::V4) => address(IPV4_DESTINATION_OFFSET),
            Self::Destination(IpVersion::V6) => address(IPV6_DESTINATION_OFFSET),
            Self::DestinationPort => transport(DESTINATION_PORT_OFFSET, PORT_LENGTH),
            Self::Direction => conntrack(libc::NFT_CT_DIRECTION, None),
            Self::OriginalPort => conntrack(libc::NFT_CT_PROTO_DST, Some(IP_CT_DIR_ORIGINAL)),
            Self::TranslatedPort => conntrack(libc::NFT_CT_PROTO_SRC, Some(IP_CT_DIR_REPLY)),
        }
    }
}

/// An interface's name, as the kernel compares it.
pub(super) fn padded_name(name: &str) -> Vec<u8> {
    name.bytes().chain(std::iter::repeat(0)).take(libc::IFNAMSIZ).collect()
}

/// `ct state STATES`
pub(super) fn has_state(states: u32) -> Statement {
    Field::State.has_any(&states.to_ne_bytes())
}

fn load_meta(register: u32, key: MetaKey) -> Expressions {
    Expressions::Meta(vec![Meta::DestinationRegister(register.into()), Meta::Key(key)])
}

fn load_payload(register: u32, base: i32, offset: u32, length: u32) -> Expressions {
    Expressions::Payload(vec![
        Payload::DestinationRegister(register.into()),
        Payload::Base(base.cast_unsigned()),
        Payload::Offset(offset),
        Payload::Len(length),
    ])
}

fn load_conntrack(register: u32, key: i32, direction: Option<u8>) -> Expressions {
    let mut attributes = vec![be32(NFTA_CT_DREG, register), be32(NFTA_CT_KEY, key.cast_unsigned())];
    if let Some(direction) = direction {
        attributes.push(DefaultNla::new(NFTA_CT_DIRECTION, vec![direction]));
    }
    Expressions::Other { expression_type: "ct".to_owned(), attributes }
}

/// `FIELD . FIELD …`
fn load_all(fields: &[Field]) -> Statement {
    let mut expressions = Vec::new();
    let mut register = u32::from(REGISTER);
    for field in fields {
        expressions.push(field.load(register));
        register += field.padded_length() / REGISTER_LENGTH;
    }
    expressions
}

/// `FIELD . FIELD … @SET`
pub(super) fn in_set(fields: &[Field], set: &str) -> Statement {
    let mut expressions = load_all(fields);
    expressions.push(Expressions::Lookup(vec![Lookup::Set(set.to_owned()), Lookup::SourceRegister(REGISTER)]));
    expressions
}

/// `FIELD != @SET`
pub(super) fn not_in_set(field: Field, set: &str) -> Statement {
    let inverted = Lookup::Flags(libc::NFT_LOOKUP_F_INV.cast_unsigned());
    let lookup = vec![Lookup::Set(set.to_owned()), Lookup::SourceRegister(REGISTER), inverted];
    vec![field.load(REGISTER.into()), Expressions::Lookup(lookup)]
}

/// `update @SET { FIELD . FIELD … }`
pub(super) fn update_set(set: &str, fields: &[Field]) -> Statement {
    let attributes = vec![
        DefaultNla::new(NFTA_DYNSET_SET_NAME, [set.as_bytes(), b"\0"].concat()),
        be32(NFTA_DYNSET_OP, libc::NFT_DYNSET_OP_UPDATE.cast_unsigned()),
        be32(NFTA_DYNSET_SREG_KEY, REGISTER.into()),
    ];
    [load_all(fields), vec![Expressions::Other { expression_type: "dynset".to_owned(), attributes }]].concat()
}

/// `dup to GATEWAY`, in a table of the gateway's family. In prerouting it decrements the copy's TTL.
///
/// It names no device, because a saved ruleset could then be loaded only while that device exists.
pub(super) fn duplicate_to(gateway: IpAddr) -> Statement {
    let attributes = vec![be32(NFTA_DUP_SREG_ADDR, REGISTER.into())];
    vec![
        immediate(REGISTER, DataAttribute::Value(octets(gateway))),
        Expressions::Other { expression_type: "dup".to_owned(), attributes },
    ]
}

/// `reject with tcp reset`
pub(super) fn reset() -> Statement {
    let attributes = vec![be32(NFTA_REJECT_TYPE, libc::NFT_REJECT_TCP_RST.cast_unsigned())];
    vec![Expressions::Other { expression_type: "reject".to_owned(), attributes }]
}

/// `notrack`
pub(super) fn untrack() -> Statement {
    vec![Expressions::Other { expression_type: "notrack".to_owned(), attributes: Vec::new() }]
}

/// `meta mark set VALUE`
pub(super) fn set_packet_mark(value: u32) -> Statement {
    let store = Expressions::Meta(vec![Meta::Key(MetaKey::Mark), Meta::SourceRegister(REGISTER)]);
    vec![immediate(REGISTER, data(value)), store]
}

/// `ip ttl set TTL` or `ip6 hoplimit set TTL`, for a packet of this `protocol`.
pub(super) fn set_ttl(family: IpVersion, protocol: u8, ttl: u8) -> Statement {
    let mut write =
        vec![Payload::SourceRegister(REGISTER), Payload::Base(libc::NFT_PAYLOAD_NETWORK_HEADER.cast_unsigned())];
    let value = match family {
        // The checksum is updated in 16-bit words, so the protocol is written too.
        IpVersion::V4 => {
            write.extend([Payload::Offset(IPV4_TTL_OFFSET), Payload::Len(2)]);
            write.extend([Payload::CsumType(ChecksumType::Inet), Payload::CsumOffset(IPV4_CHECKSUM_OFFSET)]);
            vec![ttl, protocol]
        }
        IpVersion::V6 => {
            write.extend([Payload::Offset(IPV6_HOP_LIMIT_OFFSET), Payload::Len(1)]);
            vec![ttl]
        }
    };
    vec![immediate(REGISTER, DataAttribute::Value(value)), Expressions::Payload(write)]
}

/// `accept` for `NF_ACCEPT`, `drop` for `NF_DROP`
pub(super) fn verdict(code: i32) -> Statement {
    let code = VerdictAttribute::Code(Verdict::Other(code.cast_unsigned()));
    vec![immediate(Register::Verdict, DataAttribute::Verdict(vec![code]))]
}

/// `dnat to :PORT`. Unlike `redirect`, it keeps the address, so it also works on an unnumbered interface.
pub(super) fn dnat_to_port(family: IpVersion, port: u16) -> Statement {
    vec![load_port(port), nat(libc::NFT_NAT_DNAT, family, NFTA_NAT_REG_PROTO_MIN)]
}

/// `dnat to ADDRESS`
pub(super) fn dnat_to(address: IpAddr) -> Statement {
    let load = immediate(REGISTER, DataAttribute::Value(octets(address)));
    vec![load, nat(libc::NFT_NAT_DNAT, IpVersion::of(address), NFTA_NAT_REG_ADDR_MIN)]
}

/// `snat to ADDRESS`
pub(super) fn snat_to(address: IpAddr) -> Statement {
    let load = immediate(REGISTER, DataAttribute::Value(octets(address)));
    vec![load, nat(libc::NFT_NAT_SNAT, IpVersion::of(address), NFTA_NAT_REG_ADDR_MIN)]
}

/// `snat to ip saddr`. Unlike `accept`, it keeps other tables from translating the connection.
pub(super) fn snat_to_itself(family: IpVersion) -> Statement {
    vec![Field::Source(family).load(REGISTER.into()), nat(libc::NFT_NAT_SNAT, family, NFTA_NAT_REG_ADDR_MIN)]
}

/// The `nat` expression. `operand` is the attribute that says whether the register holds an address or a port.
fn nat(kind: i32, family: IpVersion, operand: u16) -> Expressions {
    let attributes = vec![
        be32(NFTA_NAT_TYPE, kind.cast_unsigned()),
        be32(NFTA_NAT_FAMILY, nfproto(family).into()),
        be32(operand, REGISTER.into()),
    ];
    Expressions::Other { expression_type: "nat".to_owned(), attributes }
}

/// `tcp flags syn tcp option maxseg size set MSS`. The kernel never raises the value.
pub(super) fn clamp_mss(mss: u16) -> Statement {
    let attributes = vec![
        DefaultNla::new(NFTA_EXTHDR_TYPE, vec![TCP_OPTION_MSS]),
        be32(NFTA_EXTHDR_OFFSET, MSS_VALUE_OFFSET),
        be32(NFTA_EXTHDR_LEN, MSS_VALUE_LENGTH),
        be32(NFTA_EXTHDR_OP, NFT_EXTHDR_OP_TCPOPT),
        be32(NFTA_EXTHDR_SREG, REGISTER.into()),
    ];
    let mut expressions = Field::Protocol.is(&[IPPROTO_TCP]);
    expressions.extend(Field::TcpFlags.has_any(&[TCP_SYN]));
    expressions.extend([
        // The `exthdr` expression writes the register to the option.
        immediate(REGISTER, DataAttribute::Value(mss.to_be_bytes().to_vec())),
        Expressions::Other { expression_type: "exthdr".to_owned(), attributes },
    ]);
    expressions
}

/// `tcp dport set PORT`
pub(super) fn set_tcp_port(port: u16) -> Statement {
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

fn be32(kind: u16, value: u32) -> DefaultNla {
    DefaultNla::new(kind, value.to_be_bytes().to_vec())
}

/// Compares the register with a 32-bit value.
fn compare_u32(operator: Operator, value: u32) -> Expressions {
    Expressions::Cmp(vec![Cmp::SourceRegister(REGISTER), Cmp::Op(operator), Cmp::Data(data(value))])
}

/// Sets the register to `(register & mask) ^ xor`, for a 32-bit value.
fn and_xor(mask: u32, xor: u32) -> Expressions {
    bitwise(mask.to_ne_bytes().to_vec(), xor.to_ne_bytes().to_vec())
}

fn bitwise(mask: Vec<u8>, xor: Vec<u8>) -> Expressions {
    Expressions::Bitwise(vec![
        Bitwise::SourceRegister(REGISTER),
        Bitwise::DestinationRegister(REGISTER),
        Bitwise::Length(u32::try_from(mask.len()).unwrap_or_default()),
        Bitwise::Mask(DataAttribute::Value(mask)),
        Bitwise::Xor(DataAttribute::Value(xor)),
    ])
}

/// Encodes a mark, status bits or an interface index, all of which are in host byte order.
fn data(value: u32) -> DataAttribute {
    DataAttribute::Value(value.to_ne_bytes().to_vec())
}

pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}

/// vipcast's bits of a mark.
#[derive(Clone, Copy)]
pub(super) enum Mark {
    /// `meta mark`
    Packet,
    /// `ct mark`
    Connection,
}

impl Mark {
    /// `MARK & MASK == VALUE`
    pub(super) fn is(self, Fwmark { value, mask }: Fwmark) -> Statement {
        vec![self.load(), and_xor(mask, 0), compare_u32(Operator::Equal, value)]
    }

    /// `MARK & MASK != VALUE`
    pub(super) fn is_not(self, Fwmark { value, mask }: Fwmark) -> Statement {
        vec![self.load(), and_xor(mask, 0), compare_u32(Operator::NotEqual, value)]
    }

    /// `MARK set MARK & ~MASK | VALUE`
    pub(super) fn set(self, Fwmark { value, mask }: Fwmark) -> Statement {
        let store = match self {
            Self::Packet => Expressions::Meta(vec![Meta::Key(MetaKey::Mark), Meta::SourceRegister(REGISTER)]),
            Self::Connection => store_connection_mark(),
        };
        vec![self.load(), and_xor(!mask, value), store]
    }

    fn load(self) -> Expressions {
        match self {
            Self::Packet => load_meta(REGISTER.into(), MetaKey::Mark),
            Self::Connection => load_conntrack(REGISTER.into(), libc::NFT_CT_MARK, None),
        }
    }
}

fn store_connection_mark() -> Expressions {
    let attributes = vec![be32(NFTA_CT_SREG, REGISTER.into()), be32(NFTA_CT_KEY, libc::NFT_CT_MARK.cast_unsigned())];
    Expressions::Other { expression_type: "ct".to_owned(), attributes }
}

/// `fib daddr type local`
pub(super) fn is_for_this_host() -> Statement {
    vec![fib(NFTA_FIB_F_DADDR, NFT_FIB_RESULT_ADDRTYPE), compare_u32(Operator::Equal, libc::RTN_LOCAL.into())]
}

/// `iif INDEX`
pub(super) fn arrived_on(index: u32) -> Statement {
    vec![load_meta(REGISTER.into(), MetaKey::Iif), compare_u32(Operator::Equal, index)]
}

/// `fib daddr oif INDEX`: the packet is routed out of this interface.
pub(super) fn leaves_through(index: u32) -> Statement {
    vec![fib(NFTA_FIB_F_DADDR, NFT_FIB_RESULT_OIF), compare_u32(Operator::Equal, index)]
}

/// `fib saddr oif != INDEX`: the route back to the sender uses another interface.
pub(super) fn returns_elsewhere(index: u32) -> Statement {
    vec![fib(NFTA_FIB_F_SADDR, NFT_FIB_RESULT_OIF), compare_u32(Operator::NotEqual, index)]
}

/// Looks up the route to the `address` that an `NFTA_FIB_F_*` flag selects, and loads its `result` field.
fn fib(address: u32, result: u32) -> Expressions {
    let attributes =
        vec![be32(NFTA_FIB_DREG, REGISTER.into()), be32(NFTA_FIB_RESULT, result), be32(NFTA_FIB_FLAGS, address)];
    Expressions::Other { expression_type: "fib".to_owned(), attributes }
}
