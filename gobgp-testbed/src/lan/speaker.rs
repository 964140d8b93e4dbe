//! The programs that can provide the VIP of an ARP cluster.

use std::fmt;
use std::path::PathBuf;

use super::Failure;

/// The program that provides the VIP.
#[derive(Debug, Clone)]
pub enum Speaker {
    /// vipcast.
    Vipcast(PathBuf),
    /// kube-vip, or another program that accepts its environment variables.
    KubeVipCompatible(PathBuf),
    /// keepalived.
    Keepalived {
        /// The interval between VRRP advertisements, as a decimal number.
        interval_secs: &'static str,
    },
    /// MetalLB, for a Service.
    Metallb,
}

impl Speaker {
    /// Whether it uses a Kubernetes Lease.
    pub(super) fn has_lease(&self) -> bool {
        matches!(self, Self::Vipcast(_) | Self::KubeVipCompatible(_))
    }

    /// Whether the announcing node, and no other, binds the address. MetalLB's speaker answers ARP requests itself.
    #[must_use]
    pub fn binds(&self) -> bool {
        !matches!(self, Self::Metallb)
    }

    /// Whether it is measured with this failure, which requires that it fails over.
    #[must_use]
    pub fn fails_over_on(&self, failure: Failure) -> bool {
        match failure {
            Failure::Stopped | Failure::Killed | Failure::Restarted | Failure::Frozen | Failure::PowerLoss => true,
            // Only a program with a Lease needs the API to keep the address.
            Failure::ApiLost | Failure::ServerDead | Failure::ServerKilled | Failure::EtcdLeaderLost => {
                self.has_lease()
            }
            // In the last three cases the management network still works, so kube-vip renews its Lease and keeps
            // the address. A program fails over only if it notices the fault of the data link itself.
            Failure::NoCarrier => !matches!(self, Self::KubeVipCompatible(_)),
            Failure::SilentLink => matches!(self, Self::Vipcast(_) | Self::Keepalived { .. }),
            Failure::AddressLost => matches!(self, Self::Vipcast(_)),
        }
    }
}

impl fmt::Display for Speaker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vipcast(_) => f.write_str("vipcast"),
            Self::KubeVipCompatible(path) => write!(f, "{}", path.file_name().unwrap_or(path.as_os_str()).display()),
            Self::Keepalived { .. } => f.write_str("keepalived"),
            Self::Metallb => f.write_str("MetalLB"),
        }
    }
}
