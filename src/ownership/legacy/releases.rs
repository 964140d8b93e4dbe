//! Tells processes that place Service addresses from kube-vip and older releases, which do not. Pure.

use crate::ownership::election::record::Record;

/// Starts the nonce in the instance ID of a process that places Service addresses. Other nonces are hexadecimal.
pub(crate) const PLACING: char = 'p';

/// The kind of process that holds, or last held, a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Holder {
    #[default]
    Unknown,
    /// A vipcast that places Service addresses.
    Placing,
    /// kube-vip or an older vipcast, which serves all addresses of the lease itself.
    Foreign,
}

impl Holder {
    /// The kind of the holder that `record` names.
    pub(crate) fn of(record: &Record) -> Self {
        // kube-vip leaves the previous holder's instance ID in the record.
        if record.is_of_vipcast() && record.instance().is_some_and(is_placing) { Self::Placing } else { Self::Foreign }
    }
}

/// Whether an older vipcast is among the candidates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Census {
    /// The candidates have not been listed.
    #[default]
    Unknown,
    Current,
    /// One has a candidate Lease, but has not been seen alive.
    PerhapsOlder,
    Older,
}

/// Whether the instance ID belongs to a process that places Service addresses.
pub(crate) fn is_placing(instance: &str) -> bool {
    instance.rsplit_once('/').is_some_and(|(_, nonce)| nonce.starts_with(PLACING))
}
