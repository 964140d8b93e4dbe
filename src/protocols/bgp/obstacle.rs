//! Why no BGP connection comes about, and the remedy. The daemon and `vipcast check` share it.

use super::fsm::{Reason, StateName};

/// How an attempt has failed before the router sent a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The router is not directly connected, and the TTL does not reach it.
    OutOfReach,
    Refused,
    TimedOut,
    /// The router accepts the connection and closes it.
    Closed,
}

impl Obstacle {
    /// What has ended an attempt in the state `from`.
    pub(super) fn of(from: StateName, reason: &Reason, is_out_of_reach: impl Fn() -> bool) -> Option<Self> {
        match (from, reason) {
            (StateName::Connect, Reason::ConnectTimeout | Reason::Down(_)) if is_out_of_reach() => {
                Some(Self::OutOfReach)
            }
            (StateName::Connect, Reason::ConnectTimeout) => Some(Self::TimedOut),
            // The released state machine carries an I/O error as text.
            (StateName::Connect, Reason::Down(error)) if error.contains("refused") => Some(Self::Refused),
            (StateName::OpenSent, Reason::Down(_)) => Some(Self::Closed),
            _ => None,
        }
    }

    pub(crate) const fn remedy(self, has_password: bool) -> &'static str {
        match self {
            Self::OutOfReach => "set --bgpPeerOptions '*;multihop', or ebgpMultiHop in the peer's BGPPeer",
            Self::Refused => "configure this node as a neighbour on the router, or correct the port",
            // A router silently drops a SYN whose TCP-MD5 signature is wrong or missing.
            Self::TimedOut if has_password => "check the TCP-MD5 password on the router and any firewall in between",
            Self::TimedOut => "check that the router is up, is not filtered, and does not require a TCP-MD5 password",
            Self::Closed => {
                "configure this node as a neighbour on the router; if it is one, check whether the router holds the \
                 session down"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_before_the_first_message_is_an_obstacle() {
        let down = Reason::Down("connect: Connection refused (os error 111)".to_owned());
        for (from, reason, is_far, expected) in [
            (StateName::Connect, &down, false, Some(Obstacle::Refused)),
            (StateName::Connect, &Reason::ConnectTimeout, false, Some(Obstacle::TimedOut)),
            (StateName::Connect, &Reason::ConnectTimeout, true, Some(Obstacle::OutOfReach)),
            (StateName::OpenSent, &down, false, Some(Obstacle::Closed)),
            (StateName::Established, &down, false, None),
        ] {
            assert_eq!(Obstacle::of(from, reason, || is_far), expected);
        }
    }
}
