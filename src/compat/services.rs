//! The controller for Services of type LoadBalancer.

pub use crate::controller::{
    Asked, ByDhcp, Condition, Host, Ingress, LoadBalancer, Object, Origin, Port, Readiness, Services, Spec, Status,
    Verdict, Wanted, Whose, read,
};
#[cfg(feature = "daemon")]
pub use crate::controller::{Assigner, Leaser, Writer, follow, follow_nodes, follow_pool};

/// IP address management for Services.
pub mod ipam {
    #[cfg(feature = "daemon")]
    pub use crate::controller::ipam::{Assigner, Leaser};

    /// Address pools in the ConfigMap format of kube-vip-cloud-provider.
    pub mod pool {
        pub use crate::controller::ipam::pool::{Grant, Pool, Taken};
    }
}
