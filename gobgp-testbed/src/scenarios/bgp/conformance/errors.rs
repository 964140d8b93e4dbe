//! The error codes of BGP NOTIFICATION messages, written independently of vipcast's own.

use crate::parts::scripted::wire;

#[derive(Debug, Clone, Copy)]
pub(crate) struct ErrorCode {
    code: u8,
    subcode: u8,
}

impl ErrorCode {
    /// The complete NOTIFICATION message with this error and `data`.
    pub(crate) fn notification(self, data: &[u8]) -> Vec<u8> {
        wire::notification(self.code, self.subcode, data)
    }
}

// Message Header Error (RFC 4271 §6.1).
pub(super) const NOT_SYNCHRONIZED: ErrorCode = ErrorCode { code: 1, subcode: 1 };
pub(crate) const BAD_LENGTH: ErrorCode = ErrorCode { code: 1, subcode: 2 };
pub(crate) const BAD_TYPE: ErrorCode = ErrorCode { code: 1, subcode: 3 };

// OPEN Message Error (RFC 4271 §6.2, RFC 5492 §5).
pub(crate) const UNSPECIFIC: ErrorCode = ErrorCode { code: 2, subcode: 0 };
pub(super) const BAD_VERSION: ErrorCode = ErrorCode { code: 2, subcode: 1 };
pub(super) const BAD_AS: ErrorCode = ErrorCode { code: 2, subcode: 2 };
pub(super) const BAD_IDENTIFIER: ErrorCode = ErrorCode { code: 2, subcode: 3 };
pub(super) const UNSUPPORTED_PARAMETER: ErrorCode = ErrorCode { code: 2, subcode: 4 };
pub(super) const BAD_HOLD_TIME: ErrorCode = ErrorCode { code: 2, subcode: 6 };
pub(super) const UNSUPPORTED_CAPABILITY: ErrorCode = ErrorCode { code: 2, subcode: 7 };

// UPDATE Message Error (RFC 4271 §6.3).
pub(crate) const MALFORMED_LIST: ErrorCode = ErrorCode { code: 3, subcode: 1 };
pub(crate) const UNKNOWN_WELL_KNOWN: ErrorCode = ErrorCode { code: 3, subcode: 2 };
pub(crate) const OPTIONAL_ATTRIBUTE: ErrorCode = ErrorCode { code: 3, subcode: 9 };
pub(crate) const INVALID_NETWORK: ErrorCode = ErrorCode { code: 3, subcode: 10 };

// Hold Timer Expired (RFC 4271 §6.5).
pub(crate) const HOLD_TIMER_EXPIRED: ErrorCode = ErrorCode { code: 4, subcode: 0 };

// Finite State Machine Error (RFC 6608 §3).
pub(crate) const UNEXPECTED_IN_OPEN_SENT: ErrorCode = ErrorCode { code: 5, subcode: 1 };
pub(super) const UNEXPECTED_IN_OPEN_CONFIRM: ErrorCode = ErrorCode { code: 5, subcode: 2 };
pub(super) const UNEXPECTED_IN_ESTABLISHED: ErrorCode = ErrorCode { code: 5, subcode: 3 };

// Cease (RFC 4486 §4).
pub(crate) const SHUTDOWN: ErrorCode = ErrorCode { code: 6, subcode: 2 };
pub(crate) const REJECTED: ErrorCode = ErrorCode { code: 6, subcode: 5 };
pub(crate) const COLLISION: ErrorCode = ErrorCode { code: 6, subcode: 7 };
