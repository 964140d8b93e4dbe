//! Sources of settings that are learned at run time.

#[cfg(feature = "daemon")]
pub use crate::integrations::provider::Reported;
#[cfg(feature = "daemon")]
use {
    crate::integrations::kube::nodes::NodeWatch, crate::integrations::provider, crate::settings::Config,
    std::net::IpAddr, tokio::sync::watch,
};

/// Returns the task that runs the configured providers, and their output. API requests never go through `vips`.
#[cfg(feature = "daemon")]
pub fn watch(
    config: &Config,
    vips: watch::Receiver<Vec<IpAddr>>,
) -> (impl Future<Output = ()> + Send + use<>, watch::Receiver<Reported>) {
    let (nodes, node_watch) = NodeWatch::new(config.node_name.clone());
    let (providers, reported) = provider::watch(config, vips, &nodes);
    let run = async {
        tokio::join!(node_watch, providers);
    };
    (run, reported)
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

    pub use crate::integrations::provider::metal::{
        Assignment, Device, MetalError as Fault, Retry as Again, retry_delay as pause,
    };
    #[cfg(feature = "daemon")]
    pub use crate::integrations::provider::metal::{Assignments, Metal};

    impl Fault {
        /// An error that requires operator action.
        #[must_use]
        pub fn lasting(what: &str, why: &str) -> Self {
            Self::permanent(what, why)
        }

        /// A transient error.
        #[must_use]
        pub fn passing(what: &str, why: &str) -> Self {
            Self::transient(what, why)
        }

        /// Classifies a non-2xx response. Redacts `token`, which the API may echo.
        #[must_use]
        pub fn of_status(what: &str, status: u16, retry_after: Option<Duration>, body: &[u8], token: &str) -> Self {
            Self::from_status(what, status, retry_after, body, token)
        }
    }
}

#[cfg(feature = "daemon")]
#[doc(hidden)]
#[deprecated(note = "use `Reported`")]
pub type Told = Reported;
