//! The messages of the heartbeat protocol and their encoding.
//!
//! A message is a type byte, a flags byte, a timestamp in microseconds on the requester's clock, and then the interval
//! in milliseconds (heartbeat) or the leader's key (query and answer). Integers are big-endian. Further bytes and
//! unknown flags are ignored, so that later releases can add them.

use std::time::Duration;

use super::contact::Key;
use vipcast_base::time::Instant;

// The values of the type byte.
const HEARTBEAT: u8 = 1;
const ACKNOWLEDGEMENT: u8 = 2;
const QUERY: u8 = 3;
const ANSWER: u8 = 4;

/// The flag for `is_store_failing`.
const STORE_FAILING: u8 = 1;
/// The flag for `is_replaced` in an acknowledgement, and `is_silent` in an answer.
const BODY_FLAG: u8 = 2;

/// Timestamps are rounded down to this.
pub(super) const STAMP_RESOLUTION: Duration = Duration::from_micros(1);

/// A heartbeat, a query, or the response to either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message {
    pub body: Body,
    /// When the heartbeat or query was sent. A response echoes it.
    pub stamp: Instant,
    /// Whether the sender's requests to the lease store fail.
    pub is_store_failing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body {
    /// Asks a successor for its promise not to take over for five intervals.
    Heartbeat { interval: Duration },
    /// Gives the promise. `is_replaced` if the sender serves the leader's addresses during an API outage.
    Acknowledgement { is_replaced: bool },
    /// Asks the other successor whether its promise to a leader has expired.
    Query { leader: Key },
    /// `is_silent` if it has.
    Answer { leader: Key, is_silent: bool },
}

impl Message {
    pub const fn is_response(&self) -> bool {
        matches!(self.body, Body::Acknowledgement { .. } | Body::Answer { .. })
    }

    pub fn encode(&self) -> Vec<u8> {
        let kind = match self.body {
            Body::Heartbeat { .. } => HEARTBEAT,
            Body::Acknowledgement { .. } => ACKNOWLEDGEMENT,
            Body::Query { .. } => QUERY,
            Body::Answer { .. } => ANSWER,
        };
        let mut flags = 0;
        if self.is_store_failing {
            flags |= STORE_FAILING;
        }
        if matches!(self.body, Body::Acknowledgement { is_replaced: true } | Body::Answer { is_silent: true, .. }) {
            flags |= BODY_FLAG;
        }
        let stamp = u64::try_from(self.stamp.since_boot().as_micros()).unwrap_or(u64::MAX);

        let mut bytes = vec![kind, flags];
        bytes.extend(stamp.to_be_bytes());
        match self.body {
            Body::Heartbeat { interval } => {
                let millis = u16::try_from(interval.as_millis()).unwrap_or(u16::MAX);
                bytes.extend(millis.to_be_bytes());
            }
            Body::Acknowledgement { .. } => {}
            Body::Query { leader } | Body::Answer { leader, .. } => bytes.extend(leader.0),
        }
        bytes
    }

    /// `None` if the message is truncated or invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[kind, flags], rest) = bytes.split_first_chunk()?;
        let (stamp, tail) = rest.split_first_chunk()?;
        let has_body_flag = flags & BODY_FLAG != 0;
        let body = match kind {
            HEARTBEAT => {
                let millis = u16::from_be_bytes(*tail.first_chunk()?);
                // The receiver derives its timers from the interval, and they would all be due at once.
                if millis == 0 {
                    return None;
                }
                Body::Heartbeat { interval: Duration::from_millis(millis.into()) }
            }
            ACKNOWLEDGEMENT => Body::Acknowledgement { is_replaced: has_body_flag },
            QUERY => Body::Query { leader: Key(*tail.first_chunk()?) },
            ANSWER => Body::Answer { leader: Key(*tail.first_chunk()?), is_silent: has_body_flag },
            // A type that only a later release knows.
            _ => return None,
        };

        let stamp = Instant::from_boot(Duration::from_micros(u64::from_be_bytes(*stamp)));
        Some(Self { body, stamp, is_store_failing: flags & STORE_FAILING != 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable_and_truncated_messages_are_rejected() {
        let leader = Key([7; 32]);
        let stamp = Instant::from_boot(Duration::from_micros(0x0102));
        let heartbeat = Body::Heartbeat { interval: Duration::from_millis(100) };
        let message = |body| Message { body, stamp, is_store_failing: true };
        assert_eq!(message(heartbeat).encode(), [1, 1, 0, 0, 0, 0, 0, 0, 1, 2, 0, 100]);
        let answer = Body::Answer { leader, is_silent: true };
        for body in [heartbeat, Body::Acknowledgement { is_replaced: true }, Body::Query { leader }, answer] {
            let bytes = message(body).encode();
            assert_eq!(Message::decode(&[&bytes[..], b"more"].concat()), Some(message(body)));
            assert!((0..bytes.len()).all(|length| Message::decode(&bytes[..length]).is_none()));
        }
    }
}
