//! The supported number of Service addresses. Past it, new addresses are refused and existing ones keep working.

/// With an election. The plan of their owners has to fit in the 256 KiB of a Lease's annotations.
pub(crate) const MAX_ELECTED_ADDRESSES: usize = 2500;
/// If every node advertises every address.
pub(crate) const MAX_ADDRESSES: usize = 10_000;
