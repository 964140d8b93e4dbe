//! The code blocks of the k3s guide, the README and the guide for one LAN, with this lab's addresses.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, anyhow};

use crate::expect::VIP_ADDRESS;
use crate::json::Lookup as _;
use crate::lab::Net;
use crate::lan;
use crate::parts::readme::{ROUTER, adapt_range, repository_file, without_bfd};
use crate::support::manifests::first_document;
use crate::support::markdown::blocks;

const GUIDE: &str = "docs/install/other-platforms.md#k3s-and-rke2";
const DOCUMENTED_VIP: &str = "192.168.0.75";
/// How the guide calls the script.
const ARP_EXAMPLE: &str = "vipAddress=192.168.0.75 vipInterface=ens192 sh k3s.sh";

/// How the control-plane VIP is announced.
#[derive(Debug, Clone, Copy)]
pub(super) enum Mode {
    Arp,
    Bgp,
}

impl Mode {
    pub(super) fn vip(self) -> IpAddr {
        match self {
            Self::Arp => lan::vip(),
            Self::Bgp => VIP_ADDRESS,
        }
    }

    /// The shell blocks of a section of the guide.
    pub(super) fn steps<const COUNT: usize>(self, section: &str) -> Result<[String; COUNT]> {
        let call = match self {
            Self::Arp => ARP_EXAMPLE.replace("ens192", Net::Data.device()),
            Self::Bgp => bgp_example()?,
        };
        let adapt = |block: &String| block.replace(ARP_EXAMPLE, &call).replace(DOCUMENTED_VIP, &self.vip().to_string());
        let steps: Vec<String> = blocks(GUIDE, section, "sh")?.iter().map(adapt).collect();
        steps.try_into().map_err(|steps| anyhow!("expected {COUNT} blocks in {section:?}, not {steps:?}"))
    }

    /// Where the guide lets RKE2's nodes join.
    pub(super) fn rke2_server(self) -> Result<SocketAddr> {
        let config = blocks(GUIDE, "New cluster", "yaml")?.concat();
        let config = first_document(&config.replace(DOCUMENTED_VIP, &self.vip().to_string()))?;
        Ok(config.text_at("/server").trim_start_matches("https://").parse()?)
    }
}

/// Both steps that change `kube-vip-ds`, for ARP without further options.
pub(super) fn change_to_defaults() -> Result<String> {
    let steps = blocks("docs/operate/changes.md", "k3s, RKE2", "sh")?.concat();
    let variables = format!("vipAddress={} vipInterface={}", lan::vip(), Net::Data.device());
    Ok(steps.replace("vipAddress=VIP vipInterface=INTERFACE", &variables).replace("OPTIONS", ""))
}

/// The call in the script's own comment.
fn bgp_example() -> Result<String> {
    let script = repository_file("docs/examples/k3s.sh")?;
    let example = script.lines().find(|line| line.contains("vipInterface=lo")).context("k3s.sh has no BGP example")?;
    let peer = format!("{}:{}", ROUTER.address(), ROUTER.asn());
    Ok(without_bfd(example).trim_start_matches('#').replace("10.77.0.1:65001", &peer))
}

/// The block of the README's quick start that contains `text`.
pub(super) fn quick_start(text: &str) -> Result<String> {
    let steps = blocks("README.md", "Quick start", "sh")?;
    let step = steps.iter().find(|step| step.contains(text)).with_context(|| format!("the README has no {text:?}"))?;
    Ok(adapt_range(step))
}

/// The commands that create the first Service of the guide for one LAN.
pub(super) fn first_service() -> Result<String> {
    Ok(blocks("docs/install/lan.md", "A first Service", "sh")?.concat())
}
