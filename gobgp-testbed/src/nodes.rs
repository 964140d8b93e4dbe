//! vipcast on the nodes of a site, and the faults that can be injected on one node.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use anyhow::{Context, Result};

use crate::lab::{Cut, Net};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;

/// A fault of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL.
    Killed,
    /// SIGSTOP.
    Frozen,
    /// The node's links disappear and vipcast is killed. Its API server is unreachable, but keeps running.
    PowerLoss,
    /// The data link keeps its carrier and drops frames. The API stays reachable.
    SilentLink(Cut),
    /// The node's own IPv4 address is removed from the data link.
    AddressLost,
    /// The management link drops all frames.
    ApiLost,
    /// Both links drop all frames.
    CutOff,
    /// The data network drops all frames between this node and another. Both still reach every other host.
    PartitionedFrom(u8),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Killed => f.write_str("killed"),
            Self::Frozen => f.write_str("frozen"),
            Self::PowerLoss => f.write_str("power loss"),
            Self::SilentLink(Cut::Both) => f.write_str("silent link"),
            Self::SilentLink(Cut::FromHost) => f.write_str("outbound frames dropped"),
            Self::SilentLink(Cut::ToHost) => f.write_str("inbound frames dropped"),
            Self::AddressLost => f.write_str("own address lost"),
            Self::ApiLost => f.write_str("API unreachable"),
            Self::CutOff => f.write_str("cut off"),
            Self::PartitionedFrom(other) => write!(f, "partitioned from n{other}"),
        }
    }
}

/// The vipcast processes and their flags, by node number.
#[derive(Debug, Default)]
pub struct Nodes {
    instances: BTreeMap<u8, Instance>,
}

/// The latest vipcast process on one node, and its flags.
#[derive(Debug)]
struct Instance {
    spec: VipcastSpec,
    process: Rc<Process>,
}

impl Nodes {
    /// Starts vipcast on a node.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn start(&mut self, site: &mut Site, number: u8, spec: VipcastSpec) -> Result<()> {
        let process = site.vipcast(number, &spec)?;
        self.instances.insert(number, Instance { spec, process });
        Ok(())
    }

    /// Starts a node's vipcast again with the same flags, after it has exited.
    ///
    /// # Errors
    /// If it was never started.
    pub fn restart(&mut self, site: &mut Site, number: u8) -> Result<()> {
        let Instance { spec, .. } =
            self.instances.remove(&number).with_context(|| format!("vipcast was not started on n{number}"))?;
        self.start(site, number, spec)
    }

    /// The latest process on a node.
    ///
    /// # Errors
    /// If none was started.
    pub fn vipcast(&self, number: u8) -> Result<&Process> {
        self.instances
            .get(&number)
            .map(|instance| instance.process.as_ref())
            .with_context(|| format!("vipcast was not started on n{number}"))
    }

    /// The latest process on each node.
    pub fn all(&self) -> impl Iterator<Item = &Process> {
        self.instances.values().map(|instance| instance.process.as_ref())
    }

    /// Injects a fault.
    ///
    /// # Errors
    /// If a network command fails or the process has exited.
    pub fn inject(&self, site: &Site, number: u8, fault: Fault) -> Result<()> {
        let lab = &site.lab;
        let node = site.node(number)?;
        let vipcast = self.vipcast(number)?;
        vipcast.alive()?;

        match fault {
            Fault::Killed => vipcast.kill(),
            Fault::Frozen => vipcast.freeze()?,
            Fault::PowerLoss => self.power_off_together(site, &[number])?,
            Fault::SilentLink(cut) => lab.cut(node, Net::Data, cut)?,
            Fault::AddressLost => lab.remove_address(node, number)?,
            Fault::ApiLost => lab.cut(node, Net::Management, Cut::Both)?,
            Fault::CutOff => {
                lab.cut(node, Net::Management, Cut::Both)?;
                lab.cut(node, Net::Data, Cut::Both)?;
            }
            Fault::PartitionedFrom(other) => lab.partition(node, site.node(other)?, Net::Data)?,
        }
        Ok(())
    }

    /// Injects [`Fault::PowerLoss`] on several nodes at once.
    ///
    /// # Errors
    /// If a network command fails or a process has exited.
    pub fn power_off_together(&self, site: &Site, numbers: &[u8]) -> Result<()> {
        // Freeze first, so that no process observes the links going down one by one.
        for number in numbers {
            self.vipcast(*number)?.freeze()?;
        }
        for number in numbers {
            site.lab.power_off(site.node(*number)?)?;
            self.vipcast(*number)?.kill();
        }
        Ok(())
    }

    /// Undoes a fault. Undoing any fault that drops frames undoes all of them.
    ///
    /// # Errors
    /// If a network command fails.
    pub fn heal(&mut self, site: &mut Site, number: u8, fault: Fault) -> Result<()> {
        match fault {
            Fault::Killed => self.restart(site, number),
            Fault::Frozen => self.vipcast(number)?.thaw(),
            Fault::PowerLoss => {
                site.lab.power_on(site.node(number)?, number)?;
                self.restart(site, number)
            }
            Fault::AddressLost => site.lab.restore_address(site.node(number)?, number),
            Fault::SilentLink(_) | Fault::ApiLost | Fault::CutOff | Fault::PartitionedFrom(_) => site.lab.heal_all(),
        }
    }
}
