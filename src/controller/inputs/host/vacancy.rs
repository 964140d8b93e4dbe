//! Finds out whether anything announces the addresses that `--address` names without `--controlplane`.
//!
//! kube-vip ignores the option then, so a Service may depend on this process for such an address. It is *vacant* if no
//! vipcast has published it as a control-plane VIP, and no host answers at it. Taking the VIP of another program would
//! cut off its clients, so an address that has answered counts as vacant only after a long silence.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::reconcile::ReservedBy;
use crate::reconcile::admission::ClusterReserved;
use vipcast_base::keyed::Set;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::Vip;
use vipcast_host::net::neighbors::{self, NextHop};
use vipcast_ownership::placement::Placements;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

/// The kernel repeats a lost probe after a second.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1200);
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// Outlasts a failover of kube-vip with its default timers.
const MIN_GRACE: Duration = Duration::from_secs(20);
/// An address may be silent for the time that it has answered, divided by this.
const UPTIME_PER_GRACE: u32 = 10;
const PROBES_PER_GRACE: u32 = 4;

/// The task that publishes the vacant addresses, and its inputs.
pub(crate) struct VacancyWatch {
    pub(crate) addresses: Vec<IpAddr>,
    /// The API server's port, which a firewall has to leave open at a control-plane VIP.
    pub(crate) port: u16,
    pub(crate) cluster: publish::Receiver<Option<ClusterReserved>>,
    pub(crate) placements: publish::Receiver<Placements>,
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
}

impl VacancyWatch {
    /// Runs until the process exits. The output is `None` until each address has been probed.
    pub(crate) async fn run(mut self, output: publish::Sender<Option<Set<IpAddr>>>) {
        let _ = self.cluster.wait_for(Option::is_some).await;
        let mut states: BTreeMap<_, _> = self.addresses.iter().map(|address| (*address, Presence::Vacant)).collect();
        loop {
            let observations = states.iter().map(|(address, state)| self.observe(*address, *state));
            states = join_all(observations).await.into_iter().collect();
            let (vacant, taken): (Vec<IpAddr>, Vec<IpAddr>) =
                states.keys().partition(|address| states.get(*address) == Some(&Presence::Vacant));
            output.set(Some(vacant.into_iter().collect()));

            let interval = states.values().map(|state| state.interval()).min().unwrap_or(MIN_INTERVAL);
            let owners = self.placements.get().owners.clone();
            let has_new_owner = |placements: &Placements| {
                taken.iter().any(|address| placements.owners.contains_key(address) && !owners.contains_key(address))
            };
            tokio::select! {
                () = sleep(interval) => {}
                Ok(_) = self.placements.wait_for(has_new_owner) => {}
            }
        }
    }

    async fn observe(&self, address: IpAddr, state: Presence) -> (IpAddr, Presence) {
        // The other program was only away. After this release, the probe before a bind finds it.
        if self.announcer.get().backend.duplicated.contains(&Vip::new(address)) {
            return (address, Presence::Answering { since: now(), grace: MIN_GRACE });
        }
        // The owner of a Service's address answers too.
        if self.is_served(address) {
            return (address, Presence::Vacant);
        }
        let is_answered = self.is_published(address) || is_answered(SocketAddr::new(address, self.port)).await;
        let state = if self.is_served(address) { Presence::Vacant } else { state.after(now(), is_answered) };
        (address, state)
    }

    /// Whether a node has the address for a Service.
    fn is_served(&self, address: IpAddr) -> bool {
        self.placements.get().owners.contains_key(&address) || self.announcer.get().bound.contains(&Vip::new(address))
    }

    fn is_published(&self, address: IpAddr) -> bool {
        let cluster = self.cluster.get();
        cluster.iter().any(|cluster| cluster.addresses.get(&address) == Some(&ReservedBy::ControlPlane))
    }
}

/// Whether any host has the address. ARP and NDP pass a firewall, and TCP reaches this host and those behind routers.
async fn is_answered(target: SocketAddr) -> bool {
    let on_lan = tokio::task::spawn_blocking(move || is_neighbor(target.ip()));
    let by_tcp = match timeout(PROBE_TIMEOUT, TcpStream::connect(target)).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => {
            // A failure on this host, such as a lack of file descriptors, does not show that the address is vacant.
            !matches!(error.kind(), ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::TimedOut)
        }
        Err(_) => false,
    };
    by_tcp || on_lan.await.unwrap_or(true)
}

fn is_neighbor(address: IpAddr) -> bool {
    let Some(hop) = NextHop::towards(address).filter(|hop| hop.address == address) else { return false };
    neighbors::probe([hop].into(), PROBE_TIMEOUT, false).is_ok_and(|answers| answers.get(&hop) == Some(&true))
}

/// What the probes have shown about an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Vacant,
    /// It has answered the last probe only. That may have been a node that was just releasing it.
    AnsweredOnce {
        since: Instant,
    },
    Answering {
        since: Instant,
        grace: Duration,
    },
    Silent {
        answered_since: Instant,
        until: Instant,
    },
}

impl Presence {
    fn after(self, now: Instant, is_answered: bool) -> Self {
        match (self, is_answered) {
            (Self::Vacant, true) => Self::AnsweredOnce { since: now },
            (
                Self::AnsweredOnce { since }
                | Self::Answering { since, .. }
                | Self::Silent { answered_since: since, .. },
                true,
            ) => Self::Answering { since, grace: MIN_GRACE.max(now.saturating_since(since) / UPTIME_PER_GRACE) },
            (Self::Answering { since, grace }, false) => Self::Silent { answered_since: since, until: now + grace },
            (Self::Silent { until, .. }, false) if now < until => self,
            (Self::Vacant | Self::AnsweredOnce { .. } | Self::Silent { .. }, false) => Self::Vacant,
        }
    }

    /// The time until the next probe. All nodes probe, so an established VIP gets few.
    fn interval(self) -> Duration {
        match self {
            Self::Answering { grace, .. } => grace / PROBES_PER_GRACE,
            Self::Vacant | Self::AnsweredOnce { .. } | Self::Silent { .. } => MIN_INTERVAL,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_host::namespace::{Neighbor, expect, ip, isolate};

    /// Whether the address is vacant after each probe, given its second and whether it was answered.
    fn vacancies<const N: usize>(probes: [(u64, bool); N]) -> [bool; N] {
        let mut state = Presence::Vacant;
        probes.map(|(second, is_answered)| {
            state = state.after(Instant::from_boot(Duration::from_secs(second)), is_answered);
            state == Presence::Vacant
        })
    }

    #[test]
    fn an_address_that_has_answered_is_vacant_only_after_a_long_silence() {
        assert_eq!(vacancies([(0, false), (2, true), (4, false)]), [true, false, true]);
        let failover = [(0, true), (2, true), (7, false), (26, false), (27, true), (32, false), (52, false)];
        assert_eq!(vacancies(failover), [false, false, false, false, false, false, true]);
        let repair = [(0, true), (36_000, true), (37_000, false), (40_599, false), (40_600, false)];
        assert_eq!(vacancies(repair), [false, false, false, false, true]);
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn this_host_and_a_neighbor_answer_without_a_listener() {
        isolate();
        let neighbor = Neighbor::new();
        neighbor.cable("eth0").await;
        ip("address add 10.0.0.1/24 dev eth0");
        neighbor.ip("address add 10.0.0.2/24 dev eth0");
        let targets = [1, 2, 3].map(|last| SocketAddr::from(([10, 0, 0, last], 6443)));
        assert_eq!(join_all(targets.map(is_answered)).await, [true, true, false]);
        assert!(is_neighbor([10, 0, 0, 2].into()));
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn an_address_is_vacant_unless_another_program_has_it() {
        isolate();
        let addresses = [1, 2, 3, 4, 5].map(|last| IpAddr::from([10, 0, 0, last]));
        let [silent, answering, published, duplicated, served] = addresses;
        for address in [answering, served] {
            ip(&format!("address add {address}/32 dev lo"));
        }
        let mut announcer = AnnouncerState { bound: [served, duplicated].map(Vip::new).into(), ..Default::default() };
        announcer.backend.duplicated.insert(Vip::new(duplicated));
        let cluster = publish::Sender::new(None);
        let watch = VacancyWatch {
            addresses: addresses.into(),
            port: 6443,
            cluster: cluster.subscribe(),
            placements: publish::constant(Placements::default()),
            announcer: publish::constant(announcer),
        };
        let (output, mut vacant) = publish::channel(None);
        tokio::spawn(watch.run(output));

        // The first result has to wait for the records of the other processes.
        tokio::task::yield_now().await;
        let addresses = [(published, ReservedBy::ControlPlane), (silent, ReservedBy::Node)].into();
        cluster.send(Some(ClusterReserved { addresses, ..ClusterReserved::default() }));
        let first = expect("the probes", vacant.wait_for(Option::is_some)).await.unwrap();
        assert_eq!(*first, Some([silent, served].into()));
    }
}
