//! Hexadecimal dumps for logs.

use std::fmt;

/// The maximum number of octets shown, so that a peer cannot flood the log with one message.
const MAX_OCTETS: usize = 32;

/// Formats up to 32 octets as `0x…`, followed by the number omitted.
pub(crate) struct Hex<'a>(pub(crate) &'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("0x")?;
        for octet in self.0.iter().take(MAX_OCTETS) {
            write!(f, "{octet:02x}")?;
        }
        match self.0.len().saturating_sub(MAX_OCTETS) {
            0 => Ok(()),
            more => write!(f, " and {more} octets more"),
        }
    }
}
