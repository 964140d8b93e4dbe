//! A tc filter that closes a tunnel to all packets that vipcast's nftables rules have not admitted.
//!
//! The interface outlives a killed process, and `nft flush ruleset` deletes every table without an owner. The filter
//! belongs to the interface, so a tunnel without its rules is closed.

use std::io;

use rtnetlink::packet_core::DefaultNla;
use rtnetlink::packet_route::RouteNetlinkMessage::{NewQueueDiscipline, NewTrafficFilter};
use rtnetlink::packet_route::tc::{TcAttribute, TcHandle, TcMessage, TcOption};

use crate::net::mark::PROTOCOL;
use crate::net::netlink::Socket;
use crate::net::step::ignore_existing;

/// The packet mark of an admitted outer packet, which the inner one inherits. The last input chain sets it and the
/// first prerouting chain clears it, so no other program's rule sees it.
pub(in crate::net) const ADMITTED: u32 = 0x7600_0076;

/// The filter precedes all others.
const PRIORITY: u32 = 1;
/// `ETH_P_ALL`.
const ALL_PROTOCOLS: u16 = 3;

// From linux/pkt_cls.h.
const TCA_BPF_OPS_LEN: u16 = 4;
const TCA_BPF_OPS: u16 = 5;
const TCA_BPF_FLAGS: u16 = 8;
const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;
/// Continues with the next filter.
const TC_ACT_UNSPEC: u32 = u32::MAX;
const TC_ACT_SHOT: u32 = 2;

/// Adds the filter to the interface `index`, unless it is there.
pub(super) fn install(socket: &mut Socket, index: u32) -> io::Result<()> {
    let index = i32::try_from(index).map_err(io::Error::other)?;

    let mut qdisc = TcMessage::with_index(index);
    qdisc.header.handle = TcHandle { major: u16::MAX, minor: 0 };
    qdisc.header.parent = TcHandle::CLSACT;
    qdisc.attributes.push(TcAttribute::Kind("clsact".to_owned()));
    ignore_existing(socket.create(NewQueueDiscipline(qdisc)))?;

    let mut filter = TcMessage::with_index(index);
    filter.header.handle = u32::from(PROTOCOL).into();
    filter.header.parent = TcHandle { major: u16::MAX, minor: TcHandle::MIN_INGRESS };
    filter.header.info = (PRIORITY << 16) | u32::from(ALL_PROTOCOLS.to_be());
    filter.attributes = vec![TcAttribute::Kind("bpf".to_owned()), TcAttribute::Options(program())];
    ignore_existing(socket.create(NewTrafficFilter(filter)))
}

/// The program is classic BPF, which needs no capability besides `NET_ADMIN`.
fn program() -> Vec<TcOption> {
    const LOAD_WORD: u16 = 0x20;
    const IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    const LENGTH: u16 = 4;

    let instructions: [_; LENGTH as usize] = [
        instruction(LOAD_WORD, 0, (libc::SKF_AD_OFF + libc::SKF_AD_MARK).cast_unsigned()),
        instruction(IF_EQUAL, 1, ADMITTED),
        instruction(RETURN, 0, TC_ACT_UNSPEC),
        instruction(RETURN, 0, TC_ACT_SHOT),
    ];
    let options = [
        DefaultNla::new(TCA_BPF_OPS_LEN, LENGTH.to_ne_bytes().to_vec()),
        DefaultNla::new(TCA_BPF_OPS, instructions.concat()),
        DefaultNla::new(TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT.to_ne_bytes().to_vec()),
    ];
    options.map(TcOption::Other).into()
}

/// A `struct sock_filter`. A comparison that fails skips `skip` instructions.
fn instruction(code: u16, skip: u8, value: u32) -> Vec<u8> {
    [&code.to_ne_bytes()[..], &[0, skip], &value.to_ne_bytes()].concat()
}
