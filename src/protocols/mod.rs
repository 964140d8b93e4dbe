//! The network protocols that vipcast speaks. Their codecs are in [`crate::wire`].

pub(crate) mod bfd;
pub(crate) mod bgp;
#[cfg(feature = "daemon")]
pub(crate) mod dhcp;
#[cfg(feature = "daemon")]
pub(crate) mod dns;
