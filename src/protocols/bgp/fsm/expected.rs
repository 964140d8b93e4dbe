//! The message types that each state accepts. Pure.

use super::StateName;
use vipcast_wire::bgp::{MessageType, Notification, error};

impl StateName {
    /// Returns the FSM Error for a message type that is unexpected in this state, regardless of content (RFC 4271
    /// §8.2.2, RFC 6608 §4). Returns `None` if the type is expected or there is no connection.
    #[must_use]
    pub(crate) fn refusal(self, kind: MessageType) -> Option<Notification> {
        use MessageType::{Keepalive, Open, RouteRefresh, Update};
        let code = match (self, kind) {
            (
                Self::Idle | Self::Active | Self::Connect,
                Open | Update | MessageType::Notification | Keepalive | RouteRefresh,
            )
            | (Self::OpenSent, Open | MessageType::Notification)
            | (Self::OpenConfirm, Keepalive | MessageType::Notification)
            | (Self::Established, Update | MessageType::Notification | Keepalive | RouteRefresh) => return None,
            (Self::OpenSent, Update | Keepalive | RouteRefresh) => error::UNEXPECTED_IN_OPEN_SENT,
            // A second OPEN is an error here. Only an OPEN on another connection is a collision (RFC 4271 §6.8).
            (Self::OpenConfirm, Open | Update | RouteRefresh) => error::UNEXPECTED_IN_OPEN_CONFIRM,
            (Self::Established, Open) => error::UNEXPECTED_IN_ESTABLISHED,
        };
        Some(Notification::unexpected_message(code, kind))
    }
}
