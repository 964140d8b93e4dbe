//! Tracks the Service addresses that another host on the LAN uses. Performs no I/O.
//!
//! The previous owner of an address also answers for it during a handover, so a conflict counts only once it has
//! lasted.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use crate::base::keyed::Map;
use crate::base::observed::BindFailure;
use crate::base::time::Instant;
use crate::base::vip::Vip;
use crate::controller::schedule::Schedule;

/// An address conflict that lasts this long is not caused by a handover.
const CONFLICT_GRACE: Duration = Duration::from_secs(5);

/// The addresses for which another host answers.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    /// This node's failures to bind.
    local: Map<Vip, BindFailure>,
    /// The conflicts that other nodes or the prober have detected.
    remote: Map<IpAddr, String>,
    /// When each recent conflict becomes a lasting one.
    in_grace: Schedule<IpAddr>,
    /// The message of each conflict that has outlasted the grace period.
    pub(super) lasting: Map<IpAddr, String>,
}

impl Conflicts {
    pub(super) fn update(&mut self, now: Instant, local: &Map<Vip, BindFailure>, remote: &Map<IpAddr, String>) {
        let mut changed: BTreeSet<IpAddr> = remote.changed_keys(&self.remote).copied().collect();
        changed.extend(local.changed_keys(&self.local).map(|vip| vip.address()));
        self.local = local.clone();
        self.remote = remote.clone();

        for address in changed {
            let message = self.message(address);
            // Only a new conflict waits for the grace period. Its end, or a new message for it, applies at once.
            if message.is_none() || self.lasting.contains_key(&address) {
                self.in_grace.remove(&address);
                self.lasting.put(address, message);
            } else if self.in_grace.get(&address).is_none() {
                self.in_grace.insert(address, now + CONFLICT_GRACE);
            }
        }
        while let Some(address) = self.in_grace.pop_due(now) {
            self.lasting.put(address, self.message(address));
        }
    }

    /// When the next conflict becomes a lasting one.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.in_grace.next()
    }

    /// Describes the conflict at an address, if there is one. This node's own observation takes precedence.
    fn message(&self, address: IpAddr) -> Option<String> {
        match self.local.get(&Vip::new(address)) {
            Some(failure) if failure.is_everywhere => Some(format!("failed to {failure}")),
            Some(_) | None => self.remote.get(&address).cloned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_counts_once_it_has_lasted_whoever_reports_it() {
        let address = IpAddr::from([10, 0, 0, 1]);
        let local = Map::from([(Vip::new(address), BindFailure { text: "bind".to_owned(), is_everywhere: true })]);
        let remote = Map::from([(address, "remote".to_owned())]);
        let mut conflicts = Conflicts::default();
        let mut lasting = |second, local: &Map<_, _>, remote: &Map<_, _>| {
            conflicts.update(Instant::from_boot(Duration::from_secs(second)), local, remote);
            conflicts.lasting.get(&address).cloned()
        };
        assert_eq!(lasting(0, &local, &Map::new()), None);
        assert_eq!(lasting(4, &Map::new(), &remote), None);
        assert_eq!(lasting(5, &Map::new(), &remote).as_deref(), Some("remote"));
        assert_eq!(lasting(6, &local, &remote).as_deref(), Some("failed to bind"));
        assert_eq!(lasting(7, &Map::new(), &Map::new()), None);
        assert_eq!(lasting(8, &local, &Map::new()), None);
    }
}
