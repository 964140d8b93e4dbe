//! Bytes ↔ BFD control packets (RFC 5880 §4.1), with the checks on receipt that need no session (§6.8.6).

use std::fmt;
use std::num::NonZeroU32;

use super::reader::Reader;

/// The length of a packet without authentication, in octets.
pub const LEN: usize = 24;

/// [`LEN`] as the value of the Length field.
const LEN_WITHOUT_AUTHENTICATION: u8 = LEN as u8;

/// The length of the shortest packet with an authentication section.
const LEN_WITH_AUTHENTICATION: u8 = 26;

/// The protocol's version.
const VERSION: u8 = 1;

/// The version has the three bits above the diagnostic.
const VERSION_SHIFT: u8 = 5;
const DIAGNOSTIC_MASK: u8 = (1 << VERSION_SHIFT) - 1;
/// The state has the two bits above the flags.
const STATE_SHIFT: u8 = 6;

// The flags that share an octet with the state.
const POLL: u8 = 0x20;
const FINAL: u8 = 0x10;
const CONTROL_PLANE_INDEPENDENT: u8 = 0x08;
const AUTHENTICATION_PRESENT: u8 = 0x04;
const DEMAND: u8 = 0x02;
const MULTIPOINT: u8 = 0x01;

/// The session state (RFC 5880 §6.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// Administratively down, which implies nothing about the path.
    AdminDown,
    /// Not up, or just created.
    Down,
    /// Packets are received from the remote system, which has not yet confirmed the reverse direction.
    Init,
    /// Connectivity is confirmed in both directions.
    Up,
}

impl State {
    const fn from_bits(bits: u8) -> Self {
        match bits & 0b11 {
            0 => Self::AdminDown,
            1 => Self::Down,
            2 => Self::Init,
            _ => Self::Up,
        }
    }

    const fn bits(self) -> u8 {
        match self {
            Self::AdminDown => 0,
            Self::Down => 1,
            Self::Init => 2,
            Self::Up => 3,
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AdminDown => "AdminDown",
            Self::Down => "Down",
            Self::Init => "Init",
            Self::Up => "Up",
        })
    }
}

/// The five-bit diagnostic code: why a session last went down (RFC 5880 §4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Diagnostic(u8);

impl Diagnostic {
    /// No Diagnostic.
    pub const NONE: Self = Self(0);
    /// No packet was received within the Detection Time.
    pub const DETECTION_TIME_EXPIRED: Self = Self(1);
    /// The remote system signaled that the session is down.
    pub const NEIGHBOR_SIGNALED_DOWN: Self = Self(3);
    /// The session is administratively down.
    pub const ADMINISTRATIVELY_DOWN: Self = Self(7);

    /// The lower five bits of `code`.
    #[must_use]
    pub const fn new(code: u8) -> Self {
        Self(code & DIAGNOSTIC_MASK)
    }

    /// The number, 0 to 31.
    #[must_use]
    pub const fn code(self) -> u8 {
        self.0
    }
}

/// Names as in IANA's registry "BFD Diagnostic Codes".
impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            0 => "No Diagnostic",
            1 => "Control Detection Time Expired",
            2 => "Echo Function Failed",
            3 => "Neighbor Signaled Session Down",
            4 => "Forwarding Plane Reset",
            5 => "Path Down",
            6 => "Concatenated Path Down",
            7 => "Administratively Down",
            8 => "Reverse Concatenated Path Down",
            code => return write!(f, "diagnostic {code}"),
        })
    }
}

/// A control packet without authentication. Intervals are in microseconds, as on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// Why the sender's session last left Up.
    pub diagnostic: Diagnostic,
    /// The sender's state.
    pub state: State,
    /// Poll (P): requests a packet with the Final bit.
    pub poll: bool,
    /// Final (F): responds to a Poll. `final` is a reserved word in Rust.
    pub is_final: bool,
    /// Control Plane Independent (C): the sender's BFD survives a restart of its control plane.
    pub control_plane_independent: bool,
    /// Demand (D): the sender needs no periodic packets while both systems are Up.
    pub demand: bool,
    /// Detect Mult: the number of missed packets after which the sender is declared down. Never 0.
    pub multiplier: u8,
    /// My Discriminator: the sender's identifier for the session.
    pub my_discriminator: NonZeroU32,
    /// Your Discriminator: the receiver's identifier. `None` if unknown, which is invalid in Init and Up.
    pub your_discriminator: Option<NonZeroU32>,
    /// Desired Min TX Interval.
    pub desired_min_tx: u32,
    /// Required Min RX Interval. Zero disables periodic packets to the sender.
    pub required_min_rx: u32,
    /// Required Min Echo RX Interval. Zero means that the sender does not support Echo packets.
    pub required_min_echo_rx: u32,
}

/// Why a received packet must be silently discarded (RFC 5880 §6.8.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Discard {
    /// The packet is truncated.
    #[error("a packet of {0} octets: a BFD control packet has 24 or more")]
    Short(usize),
    /// The version is not 1.
    #[error("version {0}: expected 1")]
    Version(u8),
    /// The Length field is too small or exceeds the payload.
    #[error("length field {length} in a packet of {octets} octets")]
    Length {
        /// The Length field.
        length: u8,
        /// The number of octets received.
        octets: usize,
    },
    /// Detect Mult 0.
    #[error("detection multiplier 0")]
    Multiplier,
    /// The Multipoint (M) bit is set.
    #[error("the multipoint bit is set")]
    Multipoint,
    /// My Discriminator 0.
    #[error("my discriminator 0")]
    MyDiscriminator,
    /// Your Discriminator 0 in Init or Up.
    #[error("your discriminator 0 in state {0}")]
    YourDiscriminator(State),
    /// The Authentication Present (A) bit is set, but authentication is not supported.
    #[error("the packet is authenticated, and no authentication is in use")]
    Authenticated,
}

/// Decodes a packet, ignoring any octets beyond its Length field.
///
/// # Errors
/// The first check of RFC 5880 §6.8.6 that fails.
pub fn decode(bytes: &[u8]) -> Result<Packet, Discard> {
    let short = || Discard::Short(bytes.len());
    let mut reader = Reader::new(bytes.get(..LEN).ok_or_else(short)?);
    let [version_and_diagnostic, flags, multiplier, length] = reader.array().ok_or_else(short)?;
    let mut read_u32 = || reader.array().map(u32::from_be_bytes).ok_or_else(short);
    let my_discriminator = read_u32()?;
    let your_discriminator = read_u32()?;
    let desired_min_tx = read_u32()?;
    let required_min_rx = read_u32()?;
    let required_min_echo_rx = read_u32()?;

    let has_flag = |bit: u8| flags & bit != 0;
    let state = State::from_bits(flags >> STATE_SHIFT);
    let authenticated = has_flag(AUTHENTICATION_PRESENT);

    let version = version_and_diagnostic >> VERSION_SHIFT;
    if version != VERSION {
        return Err(Discard::Version(version));
    }
    let min_length = if authenticated { LEN_WITH_AUTHENTICATION } else { LEN_WITHOUT_AUTHENTICATION };
    if length < min_length || usize::from(length) > bytes.len() {
        return Err(Discard::Length { length, octets: bytes.len() });
    }
    if multiplier == 0 {
        return Err(Discard::Multiplier);
    }
    if has_flag(MULTIPOINT) {
        return Err(Discard::Multipoint);
    }

    let my_discriminator = NonZeroU32::new(my_discriminator).ok_or(Discard::MyDiscriminator)?;
    let your_discriminator = NonZeroU32::new(your_discriminator);
    if your_discriminator.is_none() && matches!(state, State::Init | State::Up) {
        return Err(Discard::YourDiscriminator(state));
    }
    if authenticated {
        return Err(Discard::Authenticated);
    }

    Ok(Packet {
        diagnostic: Diagnostic::new(version_and_diagnostic),
        state,
        poll: has_flag(POLL),
        is_final: has_flag(FINAL),
        control_plane_independent: has_flag(CONTROL_PLANE_INDEPENDENT),
        demand: has_flag(DEMAND),
        multiplier,
        my_discriminator,
        your_discriminator,
        desired_min_tx,
        required_min_rx,
        required_min_echo_rx,
    })
}

impl Packet {
    /// Encodes the packet.
    #[must_use]
    pub fn encode(&self) -> [u8; LEN] {
        let bit = |set: bool, bit: u8| if set { bit } else { 0 };
        let flags = self.state.bits() << STATE_SHIFT
            | bit(self.poll, POLL)
            | bit(self.is_final, FINAL)
            | bit(self.control_plane_independent, CONTROL_PLANE_INDEPENDENT)
            | bit(self.demand, DEMAND);
        let words = [
            self.my_discriminator.get(),
            self.your_discriminator.map_or(0, NonZeroU32::get),
            self.desired_min_tx,
            self.required_min_rx,
            self.required_min_echo_rx,
        ];

        let header =
            [VERSION << VERSION_SHIFT | self.diagnostic.code(), flags, self.multiplier, LEN_WITHOUT_AUTHENTICATION];
        let body = words.into_iter().flat_map(u32::to_be_bytes);
        let mut bytes = [0; LEN];
        for (to, from) in bytes.iter_mut().zip(header.into_iter().chain(body)) {
            *to = from;
        }
        bytes
    }
}

#[cfg(test)]
mod tests;
