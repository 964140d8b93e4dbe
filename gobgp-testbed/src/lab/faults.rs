//! Link faults: dropped frames, partitions, packet loss and loss of carrier.

use anyhow::Result;

use super::{Lab, Net, wiring};
use crate::host::Host;

/// The nftables table that filters all bridges. It drops the frames that arrive on a port in the set `from`, or leave
/// on a port in the set `to`. Partitions and packet loss are rules in the chain `rules`.
pub(super) const TABLE: &str = "table bridge lab { set from { type ifname; }; set to { type ifname; }; \
    chain forward { type filter hook forward priority 0; iifname @from drop; oifname @to drop; }; \
    chain rules { type filter hook forward priority 1; }; }";
pub(super) const FROM_SET: &str = "from";
const TO_SET: &str = "to";

/// A change to one of the sets in [`TABLE`].
#[derive(Debug, Clone, Copy)]
pub(super) enum Edit {
    Add,
    Delete,
}

/// The administrative state of a bridge port. The other end of a port that is down has no carrier.
#[derive(Debug, Clone, Copy)]
pub(super) enum PortState {
    Up,
    Down,
}

/// The direction in which a cut link drops frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// Frames from the host.
    FromHost,
    /// Frames to the host.
    ToHost,
    /// Both directions.
    Both,
}

impl Lab {
    /// Drops a host's frames on a network, without loss of carrier.
    ///
    /// # Errors
    /// If `nft` fails.
    pub fn cut(&self, host: &Host, net: Net, cut: Cut) -> Result<()> {
        self.edit_cut(Edit::Add, host, net, cut)
    }

    /// Undoes [`Lab::cut`].
    ///
    /// # Errors
    /// If there is no such cut.
    pub fn heal(&self, host: &Host, net: Net, cut: Cut) -> Result<()> {
        self.edit_cut(Edit::Delete, host, net, cut)
    }

    /// Drops all frames between two hosts on a network, until [`Lab::heal_all`].
    ///
    /// # Errors
    /// If `nft` fails.
    pub fn partition(&self, one: &Host, other: &Host, net: Net) -> Result<()> {
        if net == Net::Data
            && let Some(first_wiring) = self.wiring(one)
            && let Some(second_wiring) = self.wiring(other)
        {
            // Routers lie between the two, so only the addresses identify their packets.
            let addresses: Vec<String> =
                first_wiring.addresses().chain(second_wiring.addresses()).map(|ip| ip.to_string()).collect();
            let address_set = format!("{{ {} }}", addresses.join(", "));
            let rule = format!("add rule bridge lab rules ip saddr {address_set} ip daddr {address_set} drop");
            return self.switch.nft(&rule);
        }

        let ports = nft_set(&[net.port(one), net.port(other)]);
        self.switch.nft(&format!("add rule bridge lab rules iifname {ports} oifname {ports} drop"))
    }

    /// Drops this share of the frames from and to the nodes at random, until [`Lab::heal_all`].
    ///
    /// # Errors
    /// If `nft` fails.
    pub fn drop_packets(&self, net: Net, percent: u8) -> Result<()> {
        let ports: Vec<String> = self.nodes.iter().flat_map(|node| self.ports(node, net)).collect();
        let ports = nft_set(&ports);
        let random_drop = format!("numgen random mod 100 < {percent} drop");
        // A frame between two nodes must match only one of the rules.
        self.switch.nft(&format!(
            "add rule bridge lab rules iifname {ports} {random_drop}; \
             add rule bridge lab rules iifname != {ports} oifname {ports} {random_drop}"
        ))
    }

    /// Drops all frames from and to these hosts on these networks from the same instant, until [`Lab::heal_all`].
    ///
    /// # Errors
    /// If `nft` fails.
    pub fn cut_all(&self, hosts: &[Host], nets: &[Net]) -> Result<()> {
        let mut ports = Vec::new();
        for host in hosts {
            ports.extend(nets.iter().flat_map(|net| self.ports(host, *net)));
        }
        let ports = nft_set(&ports);
        self.switch.nft(&format!("add element bridge lab {FROM_SET} {ports}; add element bridge lab {TO_SET} {ports}"))
    }

    /// Limits the link to a host to this many kilobits per second, behind a queue of 200 kB. `None` ends the limit.
    ///
    /// # Errors
    /// If `tc` fails.
    pub fn limit_rate(&self, host: &Host, net: Net, kilobits: Option<u32>) -> Result<()> {
        for port in self.ports(host, net) {
            let command = match kilobits {
                Some(rate) => format!("qdisc replace dev {port} root tbf rate {rate}kbit burst 2k limit 200k"),
                None => format!("qdisc del dev {port} root"),
            };
            self.switch.exec("tc", &command.split(' ').collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// Undoes all cuts, partitions and packet loss.
    ///
    /// # Errors
    /// If `nft` fails.
    pub fn heal_all(&self) -> Result<()> {
        self.switch.nft("flush set bridge lab from; flush set bridge lab to; flush chain bridge lab rules")
    }

    fn edit_cut(&self, edit: Edit, host: &Host, net: Net, cut: Cut) -> Result<()> {
        let ports = self.ports(host, net);
        if matches!(cut, Cut::FromHost | Cut::Both) {
            self.edit_set(edit, FROM_SET, &ports)?;
        }
        if matches!(cut, Cut::ToHost | Cut::Both) {
            self.edit_set(edit, TO_SET, &ports)?;
        }
        Ok(())
    }

    pub(super) fn edit_set(&self, edit: Edit, set: &str, ports: &[String]) -> Result<()> {
        let verb = match edit {
            Edit::Add => "add",
            Edit::Delete => "delete",
        };
        self.switch.nft(&format!("{verb} element bridge lab {set} {}", nft_set(ports)))
    }

    /// Removes the carrier of a host's link, like unplugging a cable.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn drop_carrier(&self, host: &Host, net: Net) -> Result<()> {
        self.set_port_state(self.ports(host, net), PortState::Down)
    }

    /// Reverses [`Lab::drop_carrier`].
    ///
    /// # Errors
    /// If a network command fails.
    pub fn restore_carrier(&self, host: &Host, net: Net) -> Result<()> {
        self.set_port_state(self.ports(host, net), PortState::Up)
    }

    pub(super) fn set_port_state(&self, ports: Vec<String>, state: PortState) -> Result<()> {
        let state = match state {
            PortState::Up => "up",
            PortState::Down => "down",
        };
        for port in ports {
            self.switch.ip(&format!("link set {port} {state}"))?;
        }
        Ok(())
    }

    /// The bridge ports of [`Lab::devices`].
    fn ports(&self, host: &Host, net: Net) -> Vec<String> {
        if net == Net::Data {
            return self.devices(host, net).iter().map(|device| wiring::port(host, device)).collect();
        }
        vec![net.port(host)]
    }
}

/// These interface names as an nftables set.
fn nft_set(ports: &[String]) -> String {
    format!("{{ \"{}\" }}", ports.join("\", \""))
}
