//! Restricts the traffic for bound Service addresses to the Services' ports (`--onlyAllowTrafficServicePorts`).

mod ports;
pub(crate) mod unbound;

use std::future::pending;
use std::sync::mpsc;
use std::time::Duration;

use tokio::task::{block_in_place, spawn_blocking};

use self::ports::OpenPorts;
use crate::reconcile::DesiredServices;
use vipcast_base::findings::Severity;
use vipcast_base::keyed::Set;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::Vip;
use vipcast_host::net::{Allowed, FilterTables, Guard, Link, Links};
use vipcast_runtime::clock::LazyTimer;
use vipcast_runtime::publish;
use vipcast_runtime::publisher::Publisher;
use vipcast_settings::{Config, PortFilter, ServicesConfig};

/// How much longer than a lease the guard outlasts the process. The IPv6 routes of a shared lifetime stay for 35 s.
const GUARD_MARGIN: Duration = Duration::from_secs(40);

/// Which Service addresses the announcer has on this node. For IPVS, kube-proxy binds them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Binding {
    Always,
    /// With BGP alone it binds none, but keeps those that kube-vip or an earlier process has left.
    OnlyLeftovers,
    /// With MetalLB's objects, it only answers for them.
    Never,
}

impl Binding {
    pub(crate) fn of(config: &Config, services: &ServicesConfig) -> Self {
        if services.binds_addresses(config) {
            Self::Always
        } else if config.metallb_namespace.is_none() {
            Self::OnlyLeftovers
        } else {
            Self::Never
        }
    }
}

/// The table that keeps filtering while the process is down.
pub(crate) fn guard(config: &Config, services: &ServicesConfig, instance: u64) -> Guard {
    // Without ARP, a bound address has no lifetime.
    if services.binds_addresses(config) && config.arp.is_none() {
        return Guard::new(instance, None);
    }
    let lease_duration = services.lease.as_ref().map_or(Duration::ZERO, |lease| lease.duration);
    Guard::new(instance, Some(lease_duration + GUARD_MARGIN))
}

/// The task that keeps the port filter in step with the Services, and its inputs.
pub(crate) struct FilterTask {
    pub(crate) mode: PortFilter,
    pub(crate) binding: Binding,
    pub(crate) guard: Guard,
    pub(crate) desired: publish::Receiver<DesiredServices>,
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    pub(crate) links: publish::Receiver<Links>,
    pub(crate) findings: Publisher,
}

impl FilterTask {
    pub(crate) async fn run(mut self) {
        let severity = match self.mode {
            PortFilter::Default => Severity::Warning,
            PortFilter::Required => Severity::Error,
            PortFilter::Off => {
                block_in_place(|| self.guard.remove());
                return pending().await;
            }
        };
        // The guard of the previous process stays in force until the Services are known.
        if self.desired.wait_for(|desired| !desired.is_incomplete).await.is_err() {
            return;
        }
        if !self.is_needed() {
            block_in_place(|| self.guard.remove());
        }
        while !self.is_needed() {
            tokio::select! {
                changed = self.links.changed() => if changed.is_err() { return },
                Ok(()) = self.announcer.changed(), if self.binding == Binding::OnlyLeftovers => {}
            }
        }

        let tables = FilterTables::new(self.guard, severity, self.findings);
        let mut filter = Filter { tables: Some(tables), update: None, announcer: self.announcer, links: self.links };
        let mut ports = OpenPorts::default();
        let mut timer = LazyTimer::default();
        loop {
            ports.update(&self.desired.get_and_update(), &filter.announcer.get_and_update().bound_or_retained());
            // Creating the tables is slower than an edit, so that precedes the first bind.
            let allowed = if ports.is_idle() { None } else { Some(ports.allowed()) };
            filter.apply(allowed).await;

            let deadline = filter.tables.as_ref().and_then(FilterTables::deadline);
            tokio::select! {
                changed = self.desired.changed() => if changed.is_err() { return },
                changed = filter.announcer.changed() => if changed.is_err() { return },
                () = timer.until(deadline) => {}
            }
        }
    }

    /// Whether this node may have a Service's address.
    fn is_needed(&mut self) -> bool {
        let desired = self.desired.get();
        let announcer = self.announcer.get_and_update();
        let is_bound = match self.binding {
            Binding::Always => true,
            Binding::OnlyLeftovers => announcer.bound.iter().any(|vip| desired.claims.contains_key(vip)),
            Binding::Never => false,
        };
        is_bound || has_ipvs(&self.links.get_and_update())
    }
}

/// Leaves the guard in place when it is dropped, if an address stays bound.
struct Filter {
    /// `None` during an update.
    tables: Option<FilterTables>,
    /// Returns the tables from the update that is running.
    update: Option<mpsc::Receiver<FilterTables>>,
    announcer: publish::Receiver<AnnouncerState>,
    links: publish::Receiver<Links>,
}

impl Filter {
    /// Updates the tables if they are outdated. `block_in_place` would move the runtime's worker to another thread each
    /// time, and so spread the process's data over the heaps of many threads.
    async fn apply(&mut self, allowed: Option<&Set<Allowed>>) {
        let Some(mut tables) = self.tables.take_if(|tables| tables.is_outdated(allowed)) else { return };
        let allowed = allowed.cloned();
        let (updated, update) = mpsc::sync_channel(1);
        self.update = Some(update);
        let task = spawn_blocking(move || {
            tables.apply(allowed.as_ref());
            let _ = updated.send(tables);
        });
        // The task is cancelled only when the process exits.
        let _ = task.await;
        self.finish_update();
    }

    /// Blocks until a running update has returned the tables.
    fn finish_update(&mut self) {
        if let Some(update) = self.update.take() {
            self.tables = update.recv().ok();
        }
    }
}

impl Drop for Filter {
    fn drop(&mut self) {
        // The exit awaits the end of this task, but not that of a blocking thread.
        self.finish_update();
        let Some(tables) = &mut self.tables else { return };
        let bound = self.announcer.get().bound_or_retained();
        let has_ipvs = has_ipvs(&self.links.get());
        tables.leave(|address| has_ipvs || bound.contains(&Vip::new(address)));
    }
}

/// Whether kube-proxy binds every address that is in a status.
fn has_ipvs(links: &Links) -> bool {
    links.values().any(Link::is_for_ipvs)
}

#[cfg(test)]
mod tests;
