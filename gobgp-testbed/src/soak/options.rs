//! The arguments of `testbed soak`.

use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::lab::{Net, VIP};

/// The host number of the control-plane VIP on the data network, in ARP mode.
const ARP_VIP_HOST: u8 = 75;

/// How the nodes announce their addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// With ARP, on the data network.
    Arp,
    /// With BGP, in a fabric of three racks.
    Bgp,
}

impl Mode {
    /// The control-plane VIP and three Services, at consecutive addresses.
    pub(super) fn addresses(self) -> [Ipv4Addr; 4] {
        // ARP needs addresses in the nodes' subnet, and BGP uses routed ones.
        let control_plane_vip = match self {
            Self::Arp => Net::Data.v4(ARP_VIP_HOST),
            Self::Bgp => VIP,
        };
        [0, 1, 2, 3].map(|offset| Ipv4Addr::from_bits(control_plane_vip.to_bits() + offset))
    }
}

/// The settings of one soak test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Options {
    /// The time after which no new round starts.
    pub(super) duration: Duration,
    pub(super) mode: Mode,
    /// The seed of the faults. It also decides [`Options::preserves_vip`].
    pub(super) seed: u64,
}

impl Options {
    pub(super) fn parse(arguments: &[&str], default_seed: u64) -> Result<Self> {
        let (minutes, rest) = arguments.split_first().context("soak takes MINUTES [--mode arp|bgp] [--seed N]")?;
        let Ok(count @ 1..) = minutes.parse::<u32>() else {
            bail!("MINUTES must be a whole number of at least 1, got {minutes:?}")
        };
        let mut options = Self { duration: Duration::from_secs(60) * count, mode: Mode::Arp, seed: default_seed };
        for pair in rest.chunks(2) {
            match pair {
                ["--mode", "arp"] => options.mode = Mode::Arp,
                ["--mode", "bgp"] => options.mode = Mode::Bgp,
                ["--seed", seed] => {
                    options.seed = seed.parse().with_context(|| format!("--seed takes a number, got {seed:?}"))?;
                }
                _ => bail!("soak accepts --mode arp, --mode bgp and --seed N, got {pair:?}"),
            }
        }
        Ok(options)
    }

    /// Whether the control-plane VIP stays up without the API, which only ARP mode supports. Odd seeds turn it on.
    pub(super) fn preserves_vip(self) -> bool {
        self.mode == Mode::Arp && self.seed % 2 == 1
    }
}

/// Prints the options that repeat a run.
impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = match self.mode {
            Mode::Arp => "arp",
            Mode::Bgp => "bgp",
        };
        write!(f, "--mode {mode} --seed {}", self.seed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_and_seed_are_optional() {
        let parse = |arguments: &[&str]| Options::parse(arguments, 9).ok().map(|options| options.to_string());
        assert_eq!(parse(&["30"]).as_deref(), Some("--mode arp --seed 9"));
        assert_eq!(parse(&["30", "--seed", "4", "--mode", "bgp"]).as_deref(), Some("--mode bgp --seed 4"));
        for invalid in [&[][..], &["0"], &["1", "--mode"], &["1", "--mode", "vrrp"], &["1", "--seed", "x"]] {
            assert_eq!(parse(invalid), None, "{invalid:?}");
        }
    }
}
