//! Signal handling.
//!
//! Preserves the released `vipcast::shutdown` by re-exporting `daemon::shutdown`.

pub use crate::daemon::shutdown::{SignalStream, Signals, death_on_demand, die, hang_on_demand};

impl SignalStream {
    #[doc(hidden)]
    #[deprecated(note = "use `to_reload`")]
    pub fn new() -> std::io::Result<Self> {
        Self::to_reload()
    }
}

#[doc(hidden)]
#[deprecated(note = "renamed to `SignalStream`")]
pub type Wishes = SignalStream;

#[doc(hidden)]
#[deprecated(note = "use `SignalStream`")]
pub type HangUps = SignalStream;
