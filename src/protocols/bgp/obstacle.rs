//! Why a BGP session has ended or does not come about, and the remedy. The daemon and `vipcast check` share it. Pure.

use std::io::{self, ErrorKind};

use super::CONFLICT_REMEDY;
use super::error::Error;
use super::fsm::{Reason, StateName};
use super::other_speaker::COLLISION_REMEDY;
use super::socket::{STEP_CONNECT, STEP_FIND_ROUTE};
use vipcast_wire::bgp::{ErrorCode, error};

/// What has ended a session or an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Another speaker on this node needs the same pair of addresses.
    OtherSpeaker,
    /// Strict mode waits for the BFD session.
    BfdDown,
    /// No router was discovered on the link of an unnumbered peer.
    NotDiscovered,
    /// The socket cannot be set up as configured.
    Socket,
    /// The router is not directly connected, and the TTL does not reach it.
    OutOfReach,
    /// There is no route to the router, or it does not answer ARP or NDP.
    Unreachable,
    Refused,
    TimedOut,
    /// The router accepts the connection, and closes it before the session is established.
    Closed,
    /// The connection of an established session has failed.
    Lost,
    /// The router does not read what this node sends.
    Stalled,
    /// The router has sent this NOTIFICATION.
    Received(ErrorCode),
    /// This node has sent this NOTIFICATION.
    Sent(ErrorCode),
}

impl Obstacle {
    /// What has ended the state `from`. The state machine has the failure of a connection attempt only as text, so the
    /// driver supplies it as `dial_failure`.
    pub(super) fn of(
        from: StateName,
        reason: &Reason,
        dial_failure: Self,
        is_out_of_reach: impl Fn() -> bool,
    ) -> Option<Self> {
        let obstacle = match reason {
            Reason::ConnectTimeout => Self::TimedOut,
            Reason::Down(_) => match from {
                StateName::Idle | StateName::Active | StateName::Connect => dial_failure,
                StateName::OpenSent | StateName::OpenConfirm => Self::Closed,
                StateName::Established => Self::Lost,
            },
            Reason::Received(notification) => Self::Received(notification.error()),
            Reason::Sent(notification) => Self::Sent(notification.error()),
            Reason::SendHoldExpired => Self::Stalled,
            Reason::Started
            | Reason::RetryDue
            | Reason::Connected
            | Reason::OpenReceived
            | Reason::KeepaliveReceived
            | Reason::Stopped
            | Reason::ConfigChanged
            | Reason::Yielded => return None,
        };
        if obstacle.is_unanswered() && is_out_of_reach() { Some(Self::OutOfReach) } else { Some(obstacle) }
    }

    /// Classifies the failure of a TCP handshake.
    pub(super) fn of_handshake(error: &io::Error) -> Self {
        match error.kind() {
            ErrorKind::ConnectionRefused => Self::Refused,
            ErrorKind::TimedOut => Self::TimedOut,
            ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::NotConnected => Self::Closed,
            _ => Self::Unreachable,
        }
    }

    /// Classifies the failure to start a handshake.
    pub(super) fn of_setup(error: &Error) -> Self {
        match error {
            Error::Socket { step: STEP_FIND_ROUTE | STEP_CONNECT, source, .. } => Self::of_handshake(source),
            _ => Self::Socket,
        }
    }

    /// Whether this explains the `later` failure. A router turns connections away after a shutdown or a failed OPEN.
    pub(super) const fn explains(self, later: Self) -> bool {
        let lasts = matches!(self, Self::Received(error::CEASE_ADMINISTRATIVE_SHUTDOWN | (2, _)) | Self::Sent((2, _)));
        lasts && matches!(later, Self::Refused | Self::Closed)
    }

    const fn is_unanswered(self) -> bool {
        matches!(self, Self::Unreachable | Self::Refused | Self::TimedOut | Self::BfdDown)
    }

    /// Whether a router that is down, or that serves another rack, fails in the same way.
    pub const fn suggests_absent_router(self) -> bool {
        match self {
            Self::BfdDown
            | Self::NotDiscovered
            | Self::OutOfReach
            | Self::Unreachable
            | Self::Refused
            | Self::TimedOut
            | Self::Closed
            | Self::Received(error::CEASE_CONNECTION_REJECTED) => true,
            Self::OtherSpeaker | Self::Socket | Self::Lost | Self::Stalled | Self::Received(_) | Self::Sent(_) => false,
        }
    }

    pub const fn remedy(self, has_password: bool) -> &'static str {
        match self {
            Self::OutOfReach => "set --bgpPeerOptions '*;multihop', or ebgpMultiHop in the peer's BGPPeer",
            Self::Refused => "configure this node as a neighbour on the router, or correct the port",
            // A router silently drops a SYN whose TCP-MD5 signature is wrong or missing.
            Self::TimedOut if has_password => {
                "check the TCP-MD5 password on the router and any firewall in between; a password cannot work through NAT"
            }
            Self::TimedOut => "check that the router is up, is not filtered, and does not require a TCP-MD5 password",
            Self::Closed => {
                "configure this node as a neighbour on the router; if it is one, check whether the router holds the \
                 session down"
            }
            Self::OtherSpeaker => CONFLICT_REMEDY,
            Self::BfdDown => "enable BFD for this node on the router, and allow UDP port 3784 (multihop: 4784)",
            Self::NotDiscovered => "check the link, and enable IPv6 router advertisements on the router's interface",
            Self::Socket => {
                "check that this node has the peer's source address (--sourceIP, the Node annotation src-ip, or \
                 sourceAddress in a BGPPeer), interface and VRF"
            }
            Self::Unreachable => "check the peer's address, this node's route to it, and that the router is up",
            Self::Lost => "check the link to the router, and the router's log",
            Self::Stalled => "check the router's load, and the MTU of the path to it",
            Self::Received(code) => remedy_for_received(code),
            Self::Sent(code) => remedy_for_sent(code),
        }
    }
}

const CHECK_BFD_TIMERS: &str = "check the link to the router; if it works, raise the BFD interval on both sides";

/// A [`Mismatch`](super::Mismatch) replaces some of these by a remedy that names the setting.
const fn remedy_for_received(code: ErrorCode) -> &'static str {
    match code {
        (1, _) => "check for a firewall or a proxy that alters the connection",
        error::UNSUPPORTED_VERSION => "configure the router for BGP version 4",
        error::BAD_PEER_AS => "make this node's AS and the router's remote-as for it equal",
        error::BAD_IDENTIFIER => "give this node a router ID that no other speaker has",
        error::UNSUPPORTED_PARAMETER => "enable capability negotiation for this node on the router",
        error::UNACCEPTABLE_HOLD_TIME => "raise this node's hold time to the router's minimum",
        error::UNSUPPORTED_CAPABILITY => "enable the same address families on both sides",
        // Role Mismatch (RFC 9234).
        (2, 11) => "turn off the router's strict check of BGP roles for this node, which sends no role",
        (2, _) => "read in the router's log which part of the OPEN it rejects",
        // Invalid NEXT_HOP Attribute.
        (3, 8) => "use a next hop in the router's subnet, or enable multihop on the router",
        // Malformed AS_PATH.
        (3, 11) => "check that both sides agree on eBGP or iBGP, and the router's limit for the AS path",
        (3, _) => "read in the router's log which route or attribute it rejects",
        (4, _) => "check this node's load and the packet loss towards the router, or raise the hold time",
        (5, _) => "clear the session on the router; if this recurs, report it with the router's log",
        (6, 0) => "read the router's log; FRR sends this if IPv6 is offered and its interface has no IPv6 address",
        error::CEASE_MAXIMUM_PREFIXES => "raise the prefix limit for this node on the router",
        error::CEASE_ADMINISTRATIVE_SHUTDOWN => "if this is not planned maintenance, undo the shutdown on the router",
        error::CEASE_PEER_DECONFIGURED => "start BGP on the router, or restore this node as its neighbour",
        error::CEASE_ADMINISTRATIVE_RESET => "if this recurs, find out what clears the session on the router",
        error::CEASE_CONNECTION_REJECTED => {
            "configure this node as a neighbour on the router, and check the router's log"
        }
        error::CEASE_CONFIGURATION_CHANGE => "if this recurs, find out what reconfigures the router",
        error::CEASE_COLLISION => COLLISION_REMEDY,
        error::CEASE_OUT_OF_RESOURCES => "free memory on the router, or advertise fewer routes",
        error::CEASE_HARD_RESET => "read in the router's log why it has reset the session",
        error::CEASE_BFD_DOWN => CHECK_BFD_TIMERS,
        // Send Hold Timer Expired (RFC 9687).
        (8, _) => "check this node's load, and stop the router from sending routes to it",
        _ => "look up this code in the router's log and manual",
    }
}

const fn remedy_for_sent(code: ErrorCode) -> &'static str {
    match code {
        (1, _) => "check that the peer's address and port are those of a BGP router",
        error::UNSUPPORTED_VERSION => "configure the router for BGP version 4",
        error::BAD_PEER_AS => "give the router a valid AS number, and use it for this peer",
        error::BAD_IDENTIFIER => "give the router a router ID other than 0.0.0.0",
        error::UNACCEPTABLE_HOLD_TIME => "set the router's hold time to at least 3 s, or to 0",
        error::UNSUPPORTED_CAPABILITY => "enable the address family of the VIPs for this node on the router",
        (3, _) => "stop the router from sending routes to this node, which does not use them",
        (4, _) => "check the link to the router and the router's load, or raise the hold time",
        error::CEASE_BFD_DOWN => CHECK_BFD_TIMERS,
        (6, _) => "if the session does not return, read in this node's log why it was closed",
        _ => "update the router's software, or report this with a capture of its messages",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use vipcast_wire::bgp::Notification;

    #[test]
    fn the_text_of_an_error_decides_nothing() {
        let down = Reason::Down("refused".to_owned());
        let cease = Reason::Received(Notification::plain((6, 0)));
        let handshake = |kind| Obstacle::of_handshake(&io::Error::new(kind, "reworded"));
        let no_route = handshake(ErrorKind::HostUnreachable);
        for (from, reason, dial_failure, is_far, expected) in [
            (StateName::Connect, &down, handshake(ErrorKind::ConnectionRefused), false, Obstacle::Refused),
            (StateName::Connect, &down, no_route, false, Obstacle::Unreachable),
            (StateName::Connect, &down, no_route, true, Obstacle::OutOfReach),
            (StateName::Connect, &down, Obstacle::OtherSpeaker, true, Obstacle::OtherSpeaker),
            (StateName::Connect, &Reason::ConnectTimeout, no_route, false, Obstacle::TimedOut),
            (StateName::Connect, &Reason::ConnectTimeout, no_route, true, Obstacle::OutOfReach),
            (StateName::OpenSent, &down, no_route, false, Obstacle::Closed),
            (StateName::OpenSent, &cease, no_route, false, Obstacle::Received((6, 0))),
            (StateName::Established, &down, no_route, false, Obstacle::Lost),
        ] {
            assert_eq!(Obstacle::of(from, reason, dial_failure, || is_far), Some(expected));
        }
    }

    #[test]
    fn a_timeout_with_a_password_names_nat() {
        assert_eq!(
            [true, false].map(|has_password| Obstacle::TimedOut.remedy(has_password).contains("NAT")),
            [true, false]
        );
    }

    #[test]
    fn each_notification_has_its_own_remedy() {
        let mut codes = vec![(1, 1), (3, 1), (3, 8), (3, 11), (4, 0), (5, 1), (8, 0), (99, 0)];
        codes.extend([0, 1, 2, 3, 4, 6, 7, 11].map(|subcode| (2, subcode)));
        codes.extend((0..=10).map(|subcode| (6, subcode)));
        let remedies: BTreeSet<&str> = codes.iter().map(|code| Obstacle::Received(*code).remedy(true)).collect();
        assert_eq!(remedies.len(), codes.len());

        // A NOTIFICATION has passed TCP-MD5.
        for obstacle in codes.into_iter().flat_map(|code| [Obstacle::Received(code), Obstacle::Sent(code)]) {
            assert!(!obstacle.remedy(true).contains("password"), "{obstacle:?}");
        }
    }

    #[test]
    fn a_shutdown_or_a_rejected_open_explains_only_the_refusals_that_follow() {
        use Obstacle::{Closed, Lost, Received, Refused, Sent, TimedOut};
        let explained = |earlier: Obstacle| [Refused, Closed, TimedOut].map(|later| earlier.explains(later));
        assert_eq!([Received((6, 2)), Received((2, 2)), Sent((2, 2))].map(explained), [[true, true, false]; 3]);
        assert_eq!([Received((6, 4)), Sent((4, 0)), Lost].map(explained), [[false; 3]; 3]);
    }

    #[test]
    fn a_router_that_has_spoken_or_a_local_fault_suggests_no_absent_router() {
        use Obstacle::*;
        let absent = [BfdDown, NotDiscovered, OutOfReach, Unreachable, Refused, TimedOut, Closed, Received((6, 5))];
        assert_eq!(absent.map(Obstacle::suggests_absent_router), [true; 8]);
        let present = [OtherSpeaker, Socket, Lost, Stalled, Received((2, 2)), Sent((4, 0))];
        assert_eq!(present.map(Obstacle::suggests_absent_router), [false; 6]);
    }
}
