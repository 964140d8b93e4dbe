//! The LAN that virtual IPs are announced to: what this host's kernel would answer there, and who has them now.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use super::{Check, Verdict};
use crate::announce::backends;
use crate::config::Config;
use crate::net::lan::name_of;
use crate::net::{Lan, LinkWatch, Mac};

/// How long another machine may take to say that it has an address.
const LIMIT: Duration = Duration::from_millis(200);

/// `is_held`: whether a node holds the lease, and so has the virtual IPs by right; `None`: nobody says.
pub(super) async fn look(config: &Config, is_held: Option<bool>) -> Vec<Check> {
    if config.arp.is_none() {
        return Vec::new();
    }
    // What fails is said with the addresses.
    let Ok(addresses) = backends::addresses(config).await else { return Vec::new() };
    let interface = addresses.interface();
    if interface == "lo" {
        let text = "this host has no default route, so nobody knows which interface is meant";
        return vec![Check::wrong("LAN", text).remedy("set --interface (vip_interface)")];
    }
    let mut checks = kernel(interface);
    let here = addresses.all().await.unwrap_or_default();
    checks.extend(holders(config, interface, &here, is_held).await);
    checks
}

/// What the kernel is told of this interface; the greater of its own value and that of all counts.
fn kernel(interface: &str) -> Vec<Check> {
    let value = |name: &str| {
        let of = |which: &str| {
            let text = fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{which}/{name}")).unwrap_or_default();
            text.trim().parse::<u32>().unwrap_or_default()
        };
        of("all").max(of(interface))
    };
    let mut checks = Vec::new();
    let mut set = |verdict, finding: &str, to: &[(&str, u32)]| {
        // A point in a name, as a VLAN's has one, is written as a slash there.
        let path = interface.replace('.', "/");
        let both = |(name, to): &(&str, u32)| ["all", &path].map(|which| format!("net.ipv4.conf.{which}.{name}={to}"));
        let all: Vec<String> = to.iter().flat_map(both).collect();
        let names: Vec<&str> = to.iter().map(|(name, _)| *name).collect();
        let check = Check::new(format!("{} of {interface}", names.join(" and ")), verdict, finding);
        checks.push(
            check
                .remedy(format!("set {}, for good in /etc/sysctl.d", all.join(" and ")))
                .command(format!("sysctl -w {}", all.join(" "))),
        );
    };
    if value("arp_ignore") > 1 {
        set(Verdict::Wrong, "the kernel would not answer ARP for a virtual IP", &[("arp_ignore", 1)]);
    }
    let is_strict = value("arp_ignore") > 0 && value("arp_announce") > 1;
    if !is_strict && Path::new("/sys/class/net/kube-ipvs0").exists() {
        let text = "kube-proxy has the addresses of all Services on kube-ipvs0, and every node answers ARP for them and asks \
                    from them: set strictARP: true in kube-proxy's configuration, or";
        set(Verdict::Wrong, text, &[("arp_ignore", 1), ("arp_announce", 2)]);
    }
    if value("rp_filter") == 1 && !is_default(interface) {
        let text = "what comes by a router of this LAN is dropped, as the way back leads by another interface";
        set(Verdict::Warning, text, &[("rp_filter", 2)]);
    }
    if checks.is_empty() {
        checks.push(Check::good(format!("ARP on {interface}"), "the kernel answers for what is bound there"));
    }
    checks
}

/// Whether an IPv4 default route leads by this interface, or there is none at all.
fn is_default(interface: &str) -> bool {
    let table = fs::read_to_string("/proc/self/net/route").unwrap_or_default();
    let routes = table.lines().skip(1).map(|line| line.split_whitespace().take(2).collect::<Vec<_>>());
    let mut defaults = routes.filter(|route| route.get(1) == Some(&"00000000")).peekable();
    defaults.peek().is_none() || defaults.any(|route| route.first() == Some(&interface))
}

/// Asks who has each virtual IP.
async fn holders(config: &Config, interface: &str, here: &BTreeSet<IpAddr>, is_held: Option<bool>) -> Vec<Check> {
    let name = |vip: &IpAddr| format!("{vip} in the LAN");
    let addresses = config.vip_addresses();
    let found = match ask(interface, &addresses).await {
        Ok(found) => found,
        Err(why) => return vec![Check::unknown("LAN", format!("nobody could be asked: {why}"))],
    };
    let check = |vip: &IpAddr| match found.get(vip).map(Vec::as_slice) {
        None | Some([]) => Check::good(name(vip), "no other machine answers for it"),
        Some([mac]) if here.contains(vip) => {
            Check::wrong(name(vip), format!("this node has it, and {} answers for it too", name_of(*mac, *vip)))
                .remedy("remove the address there, unless a handover is going on at this moment")
        }
        Some([mac]) if is_held == Some(false) => {
            Check::warning(name(vip), format!("{} answers for it, and no node holds the lease", name_of(*mac, *vip)))
                .remedy("take another address, remove it there, or set --arpTakeAddress")
        }
        Some([mac]) => {
            let text = "answers: the holder of the lease below, or else a stranger";
            Check::good(name(vip), format!("{} {text}", name_of(*mac, *vip)))
        }
        Some(several) => {
            let all: Vec<String> = several.iter().map(|mac| name_of(*mac, *vip)).collect();
            Check::wrong(name(vip), format!("{} all answer for it", all.join(" and ")))
                .remedy("only the holder of the lease may have it: remove the address on the others")
                .command(format!("ip address del {vip} dev INTERFACE"))
        }
    };
    addresses.iter().map(check).collect()
}

async fn ask(interface: &str, addresses: &[IpAddr]) -> Result<BTreeMap<IpAddr, Vec<Mac>>, String> {
    let (_watch, links) = LinkWatch::new().await.map_err(|error| error.to_string())?;
    let link = links.borrow().iter().find(|(_, link)| link.name == interface).map(|(index, link)| (*index, link.mac));
    let Some((index, Some(mac))) = link else { return Err(format!("{interface} is no Ethernet")) };
    let lan = Lan::open(interface, index, mac).map_err(|error| error.to_string())?;
    lan.listen_for(addresses).map_err(|error| error.to_string())?;
    addresses.iter().try_for_each(|address| lan.ask(*address)).map_err(|error| error.to_string())?;
    Ok(lan.heard_within(LIMIT).await)
}
