//! BFD settings and sessions of the routers.
//!
//! FRR (bfdd) and BIRD support single-hop and multihop and serve as references. The other routers are not used: gobgpd
//! 4.8 is single-hop only and uses microseconds, and `OpenBGPD` 7.7 has no BFD.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::router::{Router, RouterKind};
use super::{bird, frr};
use crate::wait;

/// A router's BFD settings for one peer. Intervals are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bfd {
    /// The desired minimum transmit interval.
    pub tx: u16,
    /// The required minimum receive interval.
    pub rx: u16,
    /// The detection multiplier.
    pub multiplier: u8,
}

impl Bfd {
    /// The defaults of vipcast and FRR.
    pub const DEFAULT: Self = Self { tx: 300, rx: 300, multiplier: 3 };
}

/// A BFD session as reported by the router.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The peer's address.
    pub peer: IpAddr,
    /// The session state, in the router's spelling.
    pub state: String,
    /// The negotiated transmit interval.
    pub interval: Duration,
    /// The time without packets after which the router declares the session down.
    pub detection_time: Duration,
}

impl Session {
    /// Whether the session is up.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.state.eq_ignore_ascii_case("up")
    }
}

impl Router {
    /// All BFD sessions. FRR and BIRD only.
    ///
    /// # Errors
    /// If the router has no BFD, or its CLI fails or prints unexpected output.
    pub fn bfd_sessions(&self) -> Result<Vec<Session>> {
        match self.kind() {
            RouterKind::Frr => frr::bfd_sessions(self.host()),
            RouterKind::Bird => bird::bfd_sessions(self.host()),
            kind @ (RouterKind::Gobgpd | RouterKind::Openbgpd | RouterKind::Exabgp) => {
                bail!("the testbed does not support BFD on {kind}")
            }
        }
        .with_context(|| format!("failed to read the BFD sessions of {}", self.kind()))
    }

    /// Waits until the BFD session with one peer meets a condition, and returns it.
    ///
    /// # Errors
    /// If the wait times out. The error includes the session.
    pub fn wait_bfd(
        &self,
        peer: IpAddr,
        description: &str,
        within: Duration,
        condition: impl Fn(&Session) -> bool,
    ) -> Result<Session> {
        wait::until(&format!("BFD of {} with {peer}: {description}", self.kind()), within, || {
            let sessions = self.bfd_sessions()?;
            let session = sessions.into_iter().find(|session| session.peer == peer).context("no session")?;
            ensure!(condition(&session), "{session:?}");
            Ok(session)
        })
    }
}
