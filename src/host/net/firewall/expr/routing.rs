//! The matches and statements that concern routing: marks, interfaces and route lookups.

use netlink_packet_netfilter::nftables::{Expressions, Meta, MetaKey, Operator};

use super::{NFTA_CT_KEY, REGISTER, Statement, and_xor, be32, compare_u32, load_conntrack, load_meta};
use crate::host::net::fwmark::Fwmark;

// From linux/netfilter/nf_tables.h.
const NFTA_CT_SREG: u16 = 4;
const NFTA_FIB_DREG: u16 = 1;
const NFTA_FIB_RESULT: u16 = 2;
const NFTA_FIB_FLAGS: u16 = 3;
const NFT_FIB_RESULT_OIF: u32 = 1;
const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
const NFTA_FIB_F_SADDR: u32 = 1;
const NFTA_FIB_F_DADDR: u32 = 2;

/// vipcast's bits of a mark.
#[derive(Clone, Copy)]
pub(in crate::host::net::firewall) enum Mark {
    /// `meta mark`
    Packet,
    /// `ct mark`
    Connection,
}

impl Mark {
    /// `MARK & MASK == VALUE`
    pub(in crate::host::net::firewall) fn is(self, Fwmark { value, mask }: Fwmark) -> Statement {
        vec![self.load(), and_xor(mask, 0), compare_u32(Operator::Equal, value)]
    }

    /// `MARK & MASK != VALUE`
    pub(in crate::host::net::firewall) fn is_not(self, Fwmark { value, mask }: Fwmark) -> Statement {
        vec![self.load(), and_xor(mask, 0), compare_u32(Operator::NotEqual, value)]
    }

    /// `MARK set MARK & ~MASK | VALUE`
    pub(in crate::host::net::firewall) fn set(self, Fwmark { value, mask }: Fwmark) -> Statement {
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
pub(in crate::host::net::firewall) fn is_for_this_host() -> Statement {
    vec![fib(NFTA_FIB_F_DADDR, NFT_FIB_RESULT_ADDRTYPE), compare_u32(Operator::Equal, libc::RTN_LOCAL.into())]
}

/// `iif INDEX`
pub(in crate::host::net::firewall) fn arrived_on(index: u32) -> Statement {
    vec![load_meta(REGISTER.into(), MetaKey::Iif), compare_u32(Operator::Equal, index)]
}

/// `fib daddr oif INDEX`: the packet is routed out of this interface.
pub(in crate::host::net::firewall) fn leaves_through(index: u32) -> Statement {
    vec![fib(NFTA_FIB_F_DADDR, NFT_FIB_RESULT_OIF), compare_u32(Operator::Equal, index)]
}

/// `fib saddr oif != INDEX`: the route back to the sender uses another interface.
pub(in crate::host::net::firewall) fn returns_elsewhere(index: u32) -> Statement {
    vec![fib(NFTA_FIB_F_SADDR, NFT_FIB_RESULT_OIF), compare_u32(Operator::NotEqual, index)]
}

/// Looks up the route to the `address` that an `NFTA_FIB_F_*` flag selects, and loads its `result` field.
fn fib(address: u32, result: u32) -> Expressions {
    let attributes =
        vec![be32(NFTA_FIB_DREG, REGISTER.into()), be32(NFTA_FIB_RESULT, result), be32(NFTA_FIB_FLAGS, address)];
    Expressions::Other { expression_type: "fib".to_owned(), attributes }
}
