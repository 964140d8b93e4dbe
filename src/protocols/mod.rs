//! The network protocols that vipcast speaks. Their codecs are in [`crate::wire`].

pub(crate) mod bfd;
pub(crate) mod bgp;
pub(crate) mod dhcp;
pub(crate) mod dns;
