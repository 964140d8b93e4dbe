//! vipcast next to other BGP speakers on its node.

pub(super) mod local_daemon;
pub(super) mod other_speaker;
pub(super) mod racks;

/// The node under test.
const NODE: u8 = 1;
