//! The DHCP client for control-plane VIPs and Service addresses.
//!
//! Preserves the released `vipcast::dhcp`. It re-exports `protocols::dhcp` under the released names, and forwards each
//! renamed method.

use std::net::IpAddr;
use std::time::Duration;

pub use crate::protocols::dhcp::{DhcpClient as Keeper, Error};

impl Error {
    /// Whether the caller must stop using the previous address.
    #[must_use]
    pub const fn takes_away(&self) -> bool {
        self.revokes_address()
    }
}

impl Keeper {
    /// Returns the leased address, after obtaining or renewing the lease if that is due.
    ///
    /// # Errors
    /// If the attempt fails. The previous address stays usable unless [`Error::takes_away`] is true.
    pub async fn ask(&mut self) -> Result<IpAddr, Error> {
        self.ensure_lease().await
    }

    /// How long to wait before the next call to [`Self::ask`].
    #[must_use]
    pub const fn rest(&self) -> Duration {
        self.next_attempt_in()
    }
}
