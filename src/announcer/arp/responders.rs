//! Answers ARP and NDP on one interface for the VIPs for which the kernel does not. Unlike the kernel, it stops when
//! the process is killed or frozen.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use vipcast_host::net::{ArpResponder, Lan, NdpResponder};

/// The responders of one interface. Each is open only while it has something to answer for.
#[derive(Debug, Default)]
pub(super) struct Responders {
    /// The announced VIPs that are not bound on the interface.
    targets: BTreeSet<IpAddr>,
    arp: Option<ArpResponder>,
    ndp: Option<NdpResponder>,
}

impl Responders {
    /// Starts or stops answering for an address. [`Self::update_arp`] must follow.
    pub(super) fn set_target(&mut self, lan: &Lan, address: IpAddr, is_target: bool) -> io::Result<()> {
        let is_changed = if is_target { self.targets.insert(address) } else { self.targets.remove(&address) };
        let IpAddr::V6(address) = address else { return Ok(()) };
        if !is_changed {
            return Ok(());
        }

        // IPv6 addresses sort after IPv4 addresses.
        let has_ipv6_target = self.targets.last().is_some_and(IpAddr::is_ipv6);
        if !has_ipv6_target {
            self.ndp = None;
            return Ok(());
        }

        let responder = match self.ndp.take() {
            Some(responder) => responder,
            None => lan.ndp_responder()?,
        };
        let responder = self.ndp.insert(responder);
        if is_target { responder.join(address) } else { responder.leave(address) }
    }

    /// Starts or stops answering ARP, according to the targets and to whether the kernel answers, which can change.
    pub(super) fn update_arp(&mut self, lan: &Lan, is_kernel_silent: impl FnOnce() -> bool) -> io::Result<()> {
        let has_ipv4_target = self.targets.first().is_some_and(IpAddr::is_ipv4);
        let is_needed = has_ipv4_target && is_kernel_silent();
        if !is_needed {
            self.arp = None;
        } else if self.arp.is_none() {
            self.arp = Some(lan.arp_responder()?);
        }
        Ok(())
    }

    /// Answers for the targets that are still owned, until a socket fails. Cancel-safe.
    pub(super) async fn serve(&self, is_owned: impl Fn(IpAddr) -> bool) -> io::Error {
        let answers = |address: IpAddr| self.targets.contains(&address) && is_owned(address);
        // A closed responder yields `None`, which disables its branch.
        let arp = async { Some(self.arp.as_ref()?.serve(|v4| answers(v4.into())).await) };
        let ndp = async { Some(self.ndp.as_ref()?.serve(|v6| answers(v6.into())).await) };
        tokio::select! {
            Some(error) = arp => error,
            Some(error) = ndp => error,
            else => std::future::pending().await,
        }
    }
}
