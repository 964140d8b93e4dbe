//! Sets up what Services need in this node's kernel besides their addresses.

pub mod connections;
pub mod effects;
pub(super) mod egress;
pub(super) mod firewall;
pub(super) mod flush;
pub(super) mod locator;
pub(super) mod vlan;

#[cfg(test)]
pub(crate) mod tests;
