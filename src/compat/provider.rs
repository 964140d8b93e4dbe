//! Sources of settings that are learned at run time.
//!
//! Preserves the released `vipcast::provider`. It re-exports `integrations::provider` under the released names, and
//! converts channels and errors.

#[cfg(feature = "daemon")]
pub use crate::integrations::provider::Reported;
#[cfg(feature = "daemon")]
use {
    super::channel, super::config::Config, super::convert::Released as _, crate::integrations::kube::nodes::NodeWatch,
    crate::integrations::provider, std::net::IpAddr, tokio::sync::watch,
};

/// Returns the task that runs the configured providers, and their output. API requests never go through `vips`.
#[cfg(feature = "daemon")]
pub fn watch(
    config: &Config,
    vips: watch::Receiver<Vec<IpAddr>>,
) -> (impl Future<Output = ()> + Send + use<>, watch::Receiver<Reported>) {
    let (nodes, node_watch) = NodeWatch::new(config.node_name.clone());
    let (providers, reported) = provider::watch(&config.to_internal(), channel::import(vips, Clone::clone), &nodes);
    let run = async {
        tokio::join!(node_watch, providers);
    };
    (run, channel::export(reported, Clone::clone))
}

#[cfg(feature = "daemon")]
impl Reported {
    /// The current errors.
    #[must_use]
    pub fn troubles(&self) -> Vec<String> {
        self.errors()
    }
}

/// Parses BGP settings from kube-vip's Node annotations.
pub mod annotations {
    pub use crate::integrations::provider::annotations::read;
}

/// Equinix Metal (formerly Packet).
pub mod metal {
    use std::time::Duration;

    #[cfg(feature = "daemon")]
    pub use crate::integrations::provider::metal::Metal;
    pub use crate::integrations::provider::metal::{
        Assignment, Device, MetalError as Fault, Retry as Again, retry_delay as pause,
    };
    #[cfg(feature = "daemon")]
    use std::{collections::BTreeMap, net::IpAddr};

    /// For each address, its assignment, if any, or the lookup error.
    #[cfg(feature = "daemon")]
    pub type Assignments = BTreeMap<IpAddr, Result<Option<Assignment>, String>>;

    #[cfg(feature = "daemon")]
    impl Metal {
        /// Looks up the assignment of each address.
        ///
        /// # Errors
        /// If a failure affects all addresses.
        pub async fn assignments(&mut self, addresses: &[IpAddr]) -> Result<Assignments, Fault> {
            let mut assignments = Assignments::new();
            for (address, result) in self.look_up(addresses).await? {
                assignments.insert(address, result.map_err(|error| error.to_string()));
            }
            Ok(assignments)
        }
    }

    impl Fault {
        /// An error that requires operator action.
        #[must_use]
        pub fn lasting(action: &str, reason: &str) -> Self {
            Self::permanent(action, reason)
        }

        /// A transient error.
        #[must_use]
        pub fn passing(action: &str, reason: &str) -> Self {
            Self::transient(action, reason)
        }

        /// Classifies a non-2xx response. Redacts `token`, which the API may echo.
        #[must_use]
        pub fn of_status(action: &str, status: u16, retry_after: Option<Duration>, body: &[u8], token: &str) -> Self {
            Self::from_status(action, status, retry_after, body, token)
        }
    }
}

#[cfg(feature = "daemon")]
#[doc(hidden)]
#[deprecated(note = "use `Reported`")]
pub type Told = Reported;
