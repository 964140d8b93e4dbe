//! The classic BPF instructions from which socket filters are built (linux/bpf_common.h).
//!
//! A program loads a big-endian value from the packet, compares it, and ends with [`ACCEPT`] or [`DROP`]. A comparison
//! can only skip forward, by the number of instructions in its `skip` argument.

use socket2::SockFilter;

const LOAD_CONSTANT: u16 = 0x00;
const LOAD_INDEX: u16 = 0x01;
const COPY_TO_INDEX: u16 = 0x07;
const LOAD_WORD: u16 = 0x20;
const LOAD_HALF: u16 = 0x28;
const LOAD_BYTE: u16 = 0x30;
const LOAD_HALF_INDIRECT: u16 = 0x48;
const LOAD_BYTE_INDIRECT: u16 = 0x50;
const LOAD_IPV4_HEADER_LENGTH: u16 = 0xb1;
const JUMP: u16 = 0x05;
const IF_EQUAL: u16 = 0x15;
const IF_ABOVE: u16 = 0x25;
const IF_AT_LEAST: u16 = 0x35;
const RETURN: u16 = 0x06;

/// Passes the whole packet to the socket.
pub(super) const ACCEPT: SockFilter = SockFilter::new(RETURN, 0, 0, u32::MAX);
pub(super) const DROP: SockFilter = SockFilter::new(RETURN, 0, 0, 0);

/// Reads the length of the IPv4 header at the start of the packet, for [`load_u16_after_header`].
pub(super) const READ_IPV4_HEADER_LENGTH: SockFilter = SockFilter::new(LOAD_IPV4_HEADER_LENGTH, 0, 0, 0);

pub(super) const fn load_u8(offset: u32) -> SockFilter {
    SockFilter::new(LOAD_BYTE, 0, 0, offset)
}

pub(super) const fn load_u16(offset: u32) -> SockFilter {
    SockFilter::new(LOAD_HALF, 0, 0, offset)
}

pub(super) const fn load_u32(offset: u32) -> SockFilter {
    SockFilter::new(LOAD_WORD, 0, 0, offset)
}

/// Like [`load_u16`], but `offset` counts from the end of the IPv4 header.
pub(super) const fn load_u16_after_header(offset: u32) -> SockFilter {
    SockFilter::new(LOAD_HALF_INDIRECT, 0, 0, offset)
}

/// Loads the first byte of a netlink attribute, or zero if there is none. The attributes begin at `start`.
pub(super) const fn load_attribute_u8(start: u32, kind: u32) -> [SockFilter; 6] {
    [
        SockFilter::new(LOAD_CONSTANT, 0, 0, start),
        SockFilter::new(LOAD_INDEX, 0, 0, kind),
        // The kernel searches, and yields the offset of the attribute's 4-byte header.
        load_u32((libc::SKF_AD_OFF + libc::SKF_AD_NLATTR).cast_unsigned()),
        skip_if_below(1, 2),
        SockFilter::new(COPY_TO_INDEX, 0, 0, 0),
        SockFilter::new(LOAD_BYTE_INDIRECT, 0, 0, 4),
    ]
}

/// Always skips, and can go further than a comparison.
pub(super) const fn skip_far(skip: u32) -> SockFilter {
    SockFilter::new(JUMP, 0, 0, skip)
}

pub(super) const fn skip_unless_equal(value: u32, skip: u8) -> SockFilter {
    SockFilter::new(IF_EQUAL, 0, skip, value)
}

pub(super) const fn skip_if_below(value: u32, skip: u8) -> SockFilter {
    SockFilter::new(IF_AT_LEAST, 0, skip, value)
}

pub(super) const fn skip_if_above(value: u32, skip: u8) -> SockFilter {
    SockFilter::new(IF_ABOVE, skip, 0, value)
}
