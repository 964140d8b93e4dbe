//! Fails the leader of an ARP cluster, restores it, and measures the impact on the clients.

use std::fmt;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};

use super::{Failure, Lan, PING_INTERVAL, Speaker, TIMEOUT, vip};
use crate::cluster::STABLE_TENURE;
use crate::lab::{Cut, Net, node_numbers};
use crate::parts::etcd::Etcd;
use crate::parts::probe::{Probe, Reply, count_stale};
use crate::{clock, wait};

/// How long the probes continue after a failover.
const OBSERVATION: Duration = Duration::from_secs(1);
/// How long a supervisor takes to restart a killed process.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Longer than the lease, so that nothing of the killed process remains.
const RESTART_OBSERVATION: Duration = Duration::from_secs(6);
/// How long a frozen leader stays frozen, at least.
const FREEZE_DURATION: Duration = Duration::from_secs(12);

/// The measured impact of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Impact {
    /// The longest outage for a neighbor on the LAN.
    pub near: Duration,
    /// The longest outage for a client behind a router.
    pub far: Duration,
    /// The number of lost pings, for both clients together.
    pub lost: usize,
    /// The duration of dual ownership.
    pub dual_owned: Duration,
    /// The number of pings that the old leader answered after another node's first reply.
    pub stale_replies: usize,
}

impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { near: lan_outage, far: routed_outage, lost, dual_owned, stale_replies } = self;
        write!(
            f,
            "outage {lan_outage:.1?} on the LAN, {routed_outage:.1?} behind the router; lost {lost}; \
             dual ownership {dual_owned:.1?}; stale replies {stale_replies}"
        )
    }
}

impl Lan<'_> {
    /// Injects a fault on the leader, measures the impact and waits for recovery.
    ///
    /// # Errors
    /// If the cluster does not converge.
    pub fn fail(&mut self, failure: Failure) -> Result<Impact> {
        self.fail_for(failure, Duration::ZERO)
    }

    /// Like [`Self::fail`], but a fault of the leader's link lasts at least `min_link_fault`.
    pub(crate) fn fail_for(&mut self, failure: Failure, min_link_fault: Duration) -> Result<Impact> {
        let holder = self.prepare_leader(failure)?;
        let lan_probe = self.start_probe(vip())?;
        let routed_probe = Probe::start(&self.cluster.site.lab.client, vip(), PING_INTERVAL)?;
        for probe in [&lan_probe, &routed_probe] {
            probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;
        }

        let from = clock::now();
        self.inject(failure, holder)?;
        if failure == Failure::Restarted {
            // The new process may keep the VIP.
            sleep(RESTART_OBSERVATION);
        } else {
            wait::until("a reply from another node", TIMEOUT, || takeover_reply(&lan_probe, holder, from))?;
        }
        // The leader resumes only after its lease has long expired.
        if failure == Failure::Frozen {
            sleep(FREEZE_DURATION.saturating_sub(clock::since(from)));
        }
        if matches!(failure, Failure::NoCarrier | Failure::SilentLink | Failure::AddressLost) {
            sleep(min_link_fault.saturating_sub(clock::since(from)));
        }
        sleep(OBSERVATION);

        self.heal(failure, holder)?;
        if matches!(self.speaker, Speaker::KubeVipCompatible(_)) {
            self.clean_up_kube_vip(holder)?;
        }
        self.settle(Duration::ZERO)?;
        // The old leader's return can cause an outage or dual ownership too.
        sleep(OBSERVATION);

        let end = clock::now();
        Ok(Impact {
            near: lan_probe.longest_gap(from, end)?,
            far: routed_probe.longest_gap(from, end)?,
            lost: lan_probe.lost(from)? + routed_probe.lost(from)?,
            dual_owned: self.monitor.dual_owned(from)?,
            stale_replies: count_stale_replies(&lan_probe, failure, holder, from)?
                + count_stale_replies(&routed_probe, failure, holder, from)?,
        })
    }

    /// Waits until there is a leader that can fail over in this way, and returns it.
    fn prepare_leader(&self, failure: Failure) -> Result<u8> {
        let min_tenure = if failure.needs_stable_holder() { STABLE_TENURE } else { Duration::ZERO };
        let holder = self.settle(min_tenure)?;
        if failure == Failure::EtcdLeaderLost {
            // The etcd leader must be on the node that will lose power.
            let member_index = usize::from(holder) - 1;
            self.stacked_etcd()?.move_leader(member_index)?;
        }
        self.wait_others(holder)?;
        Ok(holder)
    }

    fn inject(&mut self, failure: Failure, holder: u8) -> Result<()> {
        let node = self.cluster.site.node(holder)?.clone();
        match failure {
            Failure::Stopped => self.speaker(holder)?.term(),
            Failure::Killed => {
                self.speaker(holder)?.kill();
                Ok(())
            }
            Failure::Restarted => {
                self.speaker(holder)?.kill();
                sleep(RESTART_DELAY);
                self.start_speaker(holder)
            }
            Failure::Frozen => self.speaker(holder)?.freeze(),
            Failure::ApiLost => self.cluster.site.lab.cut(&node, Net::Management, Cut::Both),
            Failure::NoCarrier => self.cluster.site.lab.drop_carrier(&node, Net::Data),
            Failure::ServerDead => self.cluster.server(holder)?.process()?.freeze(),
            Failure::ServerKilled => {
                self.cluster.server(holder)?.kill();
                Ok(())
            }
            Failure::SilentLink => self.cluster.site.lab.cut(&node, Net::Data, Cut::Both),
            Failure::AddressLost => self.cluster.site.lab.remove_address(&node, holder),
            // The etcd member keeps running without links, which its peers cannot distinguish from its death.
            Failure::PowerLoss | Failure::EtcdLeaderLost => {
                // Freeze first, so that the speaker does not observe the links going down one by one.
                self.speaker(holder)?.freeze()?;
                self.cluster.site.lab.power_off(&node)?;
                self.speaker(holder)?.kill();
                self.cluster.server(holder)?.kill();
                Ok(())
            }
        }
    }

    /// Undoes [`Self::inject`], and restarts what it has stopped.
    fn heal(&mut self, failure: Failure, holder: u8) -> Result<()> {
        let node = self.cluster.site.node(holder)?.clone();
        match failure {
            Failure::Stopped => {
                self.speaker(holder)?.wait_exit(TIMEOUT)?;
                self.start_speaker(holder)
            }
            Failure::Killed => self.start_speaker(holder),
            Failure::Restarted => Ok(()),
            Failure::Frozen => self.speaker(holder)?.thaw(),
            Failure::ApiLost | Failure::SilentLink => self.cluster.site.lab.heal_all(),
            Failure::AddressLost => self.cluster.site.lab.restore_address(&node, holder),
            Failure::NoCarrier => self.cluster.site.lab.restore_carrier(&node, Net::Data),
            Failure::ServerDead => self.cluster.server(holder)?.process()?.thaw(),
            Failure::ServerKilled => self.cluster.server(holder)?.restart(),
            Failure::PowerLoss | Failure::EtcdLeaderLost => {
                self.cluster.site.lab.power_on(&node, holder)?;
                if failure == Failure::EtcdLeaderLost {
                    self.stacked_etcd()?.wait_healthy(TIMEOUT)?;
                }
                let server = self.cluster.server(holder)?;
                server.restart()?;
                server.wait_ready(TIMEOUT)?;
                self.start_speaker(holder)
            }
        }
    }

    /// Acts as the kubelet and the operator for kube-vip, which exits when it loses the lease and leaves its address
    /// bound when it is killed.
    fn clean_up_kube_vip(&mut self, holder: u8) -> Result<()> {
        sleep(OBSERVATION);
        for number in node_numbers() {
            if self.speaker(number)?.exited()?.is_some() {
                self.start_speaker(number)?;
            }
        }

        let leader = self.cluster.wait_leader(TIMEOUT)?;
        if leader != holder {
            let address = format!("{}/32 dev {}", vip(), Net::Data.device());
            // The address is usually already unbound.
            let _ = self.cluster.site.node(holder)?.ip(&format!("address del {address}"));
        }
        Ok(())
    }

    fn stacked_etcd(&self) -> Result<&Etcd> {
        self.cluster.stacked.as_ref().context("etcd does not run on the nodes")
    }
}

/// The first reply of another node to a ping sent since `from`. Fails if there is none yet.
fn takeover_reply(probe: &Probe, old_leader: u8, from: Duration) -> Result<Reply> {
    probe.first_takeover_reply(old_leader, from)?.context("no other node replied")
}

/// Counts the replies of the old leader that arrived after the first takeover since `from`.
fn count_stale_replies(probe: &Probe, failure: Failure, old_leader: u8, from: Duration) -> Result<usize> {
    if failure == Failure::Restarted && probe.first_takeover_reply(old_leader, from)?.is_none() {
        return Ok(0);
    }
    let takeover = takeover_reply(probe, old_leader, from)?;
    Ok(count_stale(&probe.replies()?, old_leader, takeover.received))
}
