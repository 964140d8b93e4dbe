//! Binds and advertises the desired VIPs.

pub use crate::announcer::{
    Announcer, Assignments, Audience, Bgp, Binder, Cloud, Elastic, ElasticIps, Failure, Installer, Lans, Medium, Moved,
    Mover, Moves, Order, Orders, State, Steps, Table, Told, Trouble, View, orders, steps,
};

/// Decides when to assign or release an Elastic IP, which a provider routes to a single device.
pub mod eip {
    pub use crate::announcer::eip::{Assigned, Keeper, Stand, Step};
}
