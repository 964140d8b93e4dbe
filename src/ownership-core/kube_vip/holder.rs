//! Recognizes a lease holder that does not place Service addresses. Pure.
//!
//! vipcast *places* Service addresses: the holder of the Services lease assigns each address to a node. kube-vip
//! instead serves all addresses on the holder. A process that places marks its instance ID with [`PLACING`].

use crate::election::record::Record;

/// Starts the nonce in the instance ID of a process that places Service addresses. Other nonces are hexadecimal.
pub const PLACING: char = 'p';

/// The kind of process that holds, or last held, a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Holder {
    #[default]
    Unknown,
    /// A vipcast that places Service addresses.
    Placing,
    /// kube-vip, or a vipcast without the marker. It writes no plan.
    Foreign,
}

impl Holder {
    /// The kind of the holder that `record` names.
    pub(crate) fn of(record: &Record) -> Self {
        // kube-vip leaves the previous holder's instance ID in the record.
        if record.is_of_vipcast() && record.instance().is_some_and(is_placing) { Self::Placing } else { Self::Foreign }
    }
}

/// Whether the instance ID belongs to a process that places Service addresses.
pub(crate) fn is_placing(instance: &str) -> bool {
    instance.rsplit_once('/').is_some_and(|(_, nonce)| nonce.starts_with(PLACING))
}
