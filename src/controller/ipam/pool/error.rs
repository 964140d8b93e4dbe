//! The errors of allocation, from both kinds of pools. Each becomes an Event, so it names the remedy.

use std::net::IpAddr;

use crate::settings::shortened;

/// Why a pool cannot supply an address. `key` is the pool's name, and `named` is the one that the Service requests.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PoolError {
    #[error("no address pool found; the pool ConfigMap must be readable and contain cidr-{namespace} or cidr-global")]
    Missing { namespace: String },
    #[error(
        "pool {key}: {} is not a valid range; expected a value such as 10.0.0.0/24 or 10.0.0.10-10.0.0.20",
        shortened(.entry)
    )]
    Invalid { key: String, entry: String },
    #[error("pool {key} has no {family} range; add one")]
    NoRange { key: String, family: &'static str },
    #[error("pool {key} has no free {family} address; extend it")]
    NoFreeAddress { key: String, family: &'static str },
    #[error("pool {key} is exhausted; extend it")]
    Exhausted { key: String },
    #[error(
        "no IPAddressPool assigns addresses to this Service automatically; add one, or request a pool with \
         metallb.io/address-pool"
    )]
    NoCandidate,
    #[error("pool {} does not exist; create it, or correct metallb.io/address-pool", shortened(.named))]
    Unknown { named: String },
    #[error("pool {key} does not admit this Service; change its serviceAllocation, or use another pool")]
    NotAdmitted { key: String },
    #[error("no pool contains {addresses}; extend a pool, or request other addresses")]
    OutsidePools { addresses: String },
    #[error("the requested address is in pool {key}, not in {}; correct metallb.io/address-pool", shortened(.named))]
    OtherPool { key: String, named: String },
    #[error(
        "{address} is in use; request another address, or share it with metallb.io/allow-shared-ip and different ports"
    )]
    InUse { address: IpAddr },
}
