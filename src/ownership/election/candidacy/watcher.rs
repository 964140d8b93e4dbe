//! Watches the other nodes' candidate Leases, and publishes what they report.

use std::io;

use futures::StreamExt as _;
use k8s_openapi::api::coordination::v1::Lease;

use super::{Candidacy, CandidateOutputs};
use crate::base::clock::{self, Timer};
use crate::base::publish;
use crate::integrations::kube::{Selector, WatchScope, WatchUpdate};
use crate::ownership::election::candidates::{GONE_AFTER, LEASE};
use crate::ownership::election::directory::Directory;
use crate::ownership::election::lease::moment;
use crate::ownership::election::record::Version;
use crate::ownership::election::{OtherCandidates, names};
use crate::ownership::legacy::Census;

impl Candidacy {
    /// Watches the other candidates for as long as that is enabled. In a large cluster only the holder watches them.
    pub(super) async fn watch_while_enabled(&self, outputs: CandidateOutputs) -> io::Result<()> {
        let mut is_enabled = self.watches_others.clone();
        loop {
            let wait_result = is_enabled.wait_for(|is_enabled| *is_enabled).await;
            if wait_result.is_err() {
                // Placement has stopped, so nothing will enable the watch again.
                return Ok(());
            }
            let disabled = async { is_enabled.wait_for(|is_enabled| !*is_enabled).await.is_ok() };
            tokio::select! {
                result = self.watch_candidates(&outputs) => return result,
                true = disabled => {}
            }

            // Without the watch, what is known about the candidates would go stale.
            outputs.others.set(OtherCandidates::default());
            outputs.all.set(Vec::new());
            self.census.set(Census::Unknown);
        }
    }

    /// Publishes the other candidates whenever one of their Leases changes or expires.
    async fn watch_candidates(&self, outputs: &CandidateOutputs) -> io::Result<()> {
        let store = self.store.session("candidates' watch");
        let select = Selector::Labels(format!("{LEASE}={}", names::label_value(&self.config.name)));
        let scope = WatchScope { namespace: self.config.namespace.clone(), select };
        // Every running candidate writes within this time, so a longer silence suggests a stalled watch.
        let idle_timeout = publish::constant(GONE_AFTER);
        let mut events = store.watch(scope, self.config.renew_deadline, idle_timeout);

        let mut directory = Directory::new(clock::now(), &self.node);
        let mut timer = Timer::new()?;
        loop {
            tokio::select! {
                Some(event) = events.next() => self.handle_event(&mut directory, event),
                () = timer.until(directory.table().next_deadline(clock::now())) => {}
            }
            outputs.publish(&directory);
            self.census.set(directory.table().census(moment()));
        }
    }

    /// Applies a watch event to `directory`, and passes a change of the rivals to the elections and the detector.
    fn handle_event(&self, directory: &mut Directory, event: WatchUpdate<Lease>) {
        let now = clock::now();
        match event {
            WatchUpdate::All { version, items } => {
                let reports = items.into_iter().filter_map(|lease| self.parse_lease(lease)).collect();
                directory.replace(now, &Version(version), reports);
            }
            WatchUpdate::New(lease) | WatchUpdate::Changed(lease) => {
                if let Some(report) = self.parse_lease(lease) {
                    directory.set(now, report);
                }
            }
            WatchUpdate::Gone(lease) => {
                if let Some(report) = self.parse_lease(lease) {
                    directory.remove(&report.record.candidate.node);
                }
            }
        }

        // Most writes are periodic and change nothing, so they must not wake the elections.
        if *self.rivals.get() != *directory.rivals() {
            self.rivals.send(directory.rivals().clone());
            self.heartbeats.set_interest(directory.interest());
        }
    }
}

impl CandidateOutputs {
    /// Publishes the current candidates, and logs a change of the healthy ones.
    fn publish(&self, directory: &Directory) {
        let now = clock::now();
        let others = directory.others(now);
        if self.others.get().healthy != others.healthy {
            let nodes: Vec<&str> = others.healthy.iter().map(|candidate| candidate.node.as_str()).collect();
            tracing::info!(
                nodes = nodes.join(","),
                event = "candidates_changed",
                "healthy candidates changed (most preferred first)"
            );
        }
        self.others.set(others);
        self.all.set(directory.table().statuses(now));
    }
}
