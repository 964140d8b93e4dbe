//! Decides when the routes after a Graceful Restart are complete, so that routers may remove the remaining stale ones.

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::watch;

use crate::base::clock::now;
use crate::base::observed::AnnouncerState;
use crate::base::tasks::Tasks;
use crate::base::time::Instant;
use crate::base::vip::{Claim, DesiredVip, Facts, Mandate, desired};
use crate::protocols::bgp::{GracefulRestart, Loading, RouteSet, Speaker};

/// Enables Graceful Restart on the speaker if it has a restart time.
pub(crate) fn enable(
    tasks: &mut Tasks,
    speaker: Speaker,
    restart_time: Option<Duration>,
    facts: &watch::Receiver<Facts>,
    served: &watch::Receiver<AnnouncerState>,
    routes: &watch::Receiver<RouteSet>,
) -> Speaker {
    let Some(time) = restart_time else { return speaker };
    let (complete, loading) = watch::channel(Loading::Incomplete);
    tasks.spawn("End-of-RIB deferral", await_routes(facts.clone(), served.clone(), routes.clone(), complete));
    speaker.with_graceful_restart(GracefulRestart { time, loading })
}

/// Sets `loading` to complete once, and then does nothing.
async fn await_routes(
    mut facts: watch::Receiver<Facts>,
    mut served: watch::Receiver<AnnouncerState>,
    mut routes: watch::Receiver<RouteSet>,
    loading: watch::Sender<Loading>,
) -> Infallible {
    loop {
        // Cloned, because the announcer writes these channels and must not wait for a reader of the others.
        let known = facts.borrow_and_update().clone();
        let state = served.borrow_and_update().clone();
        if is_complete(&known, &state, &routes.borrow_and_update(), now()) {
            loading.send_replace(Loading::Complete);
            tracing::info!(event = "graceful_restart_complete", "all Services are loaded; sending End-of-RIB");
            return std::future::pending().await;
        }
        tokio::select! {
            Ok(()) = facts.changed() => {}
            Ok(()) = served.changed() => {}
            Ok(()) = routes.changed() => {}
            else => std::future::pending().await,
        }
    }
}

/// Whether all Services are known, and each address that this node serves has a route or has failed to bind.
fn is_complete(facts: &Facts, served: &AnnouncerState, routes: &RouteSet, now: Instant) -> bool {
    let is_undecided = |claim: &Claim| claim.nodes.lease().is_none() && facts.mandate(&claim.nodes) == Mandate::UNKNOWN;
    if facts.is_incomplete || facts.claims.iter().any(is_undecided) {
        return false;
    }
    let (wanted, _) = desired(facts, now);
    let mut announced = wanted.iter().filter(|(_, desired)| matches!(desired, DesiredVip::Announce(_)));
    announced.all(|(vip, _)| routes.contains_key(&vip.network()) || served.failures.contains_key(vip))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::observed::BindFailure;
    use crate::base::time::Until;
    use crate::base::vip::{Announcement, Leftovers, Nodes, Preference, Tenure, Vip};

    #[test]
    fn routes_are_complete_when_every_served_address_is_advertised_or_has_failed() {
        let [one, two] = [1, 2].map(|last| Vip::new([192, 0, 2, last].into()));
        let check = |is_incomplete, mandate, advertised: &[Vip], failed: &[Vip]| {
            let claims = [one, two].map(|vip| Claim::new(vip, Nodes::All)).to_vec();
            let facts = Facts { claims, mandates: [(Nodes::All, mandate)].into(), is_incomplete, ..Facts::default() };
            let routes = advertised.iter().map(|vip| (vip.network(), Announcement::new(Until::Forever))).collect();
            let failure = |vip: &Vip| (*vip, BindFailure { text: "bind".to_owned(), is_everywhere: false });
            let served = AnnouncerState { failures: failed.iter().map(failure).collect(), ..AnnouncerState::default() };
            is_complete(&facts, &served, &routes, now())
        };
        let until = Until::Forever;
        let preference = Preference::default();
        let advertise = Mandate::Speak { until, term: None, tenure: Tenure::First, preference };
        assert!(!check(true, advertise, &[one, two], &[]));
        assert!(!check(false, Mandate::UNKNOWN, &[], &[]));
        assert!(!check(false, advertise, &[one], &[]));
        assert!(check(false, advertise, &[one], &[two]));
        assert!(check(false, advertise, &[one, two], &[]));
        assert!(check(false, Mandate::Silent(Leftovers::Remove), &[], &[]));
    }
}
