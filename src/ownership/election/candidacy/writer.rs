//! Keeps this node's candidate Lease up to date.

use std::io;

use k8s_openapi::api::coordination::v1::Lease;

use super::Candidacy;
use crate::base::clock::{self, Timer};
use crate::base::publish;
use crate::base::vip::{Condition, ObjectName};
use crate::integrations::kube::{CallError, Rejection};
use crate::ownership::election::candidates::{PERIOD, PERIOD_JITTER};
use crate::ownership::election::directory::WithdrawnTerms;
use crate::ownership::election::store::LeaseStore;

/// Writes this node's candidate Lease.
pub(super) struct Writer {
    store: Box<dyn LeaseStore>,
    /// The last stored version, if known.
    stored: Option<Lease>,
    /// The last rejection, to log it only once.
    rejection: Option<Rejection>,
}

impl Writer {
    pub(super) const fn new(store: Box<dyn LeaseStore>) -> Self {
        Self { store, stored: None, rejection: None }
    }

    /// Writes this node's candidate Lease periodically, and when its content changes.
    pub(super) async fn run(
        mut self,
        candidacy: &Candidacy,
        mut conditions: publish::Receiver<Condition>,
    ) -> io::Result<()> {
        let mut timer = Timer::new()?;
        let mut evidence = candidacy.heartbeats.liveness.evidence.clone();
        let mut peering = candidacy.peering.clone();
        let mut withdrawn = candidacy.withdrawn.clone();
        loop {
            // `Candidacy::build_lease` reads these two again.
            peering.get_and_update();
            let terms = withdrawn.get_and_update();
            let condition = conditions.get_and_update();
            let contact = candidacy.contact();
            let is_written = self.write(candidacy, &condition).await;
            if is_written {
                candidacy.stored_withdrawn.set(WithdrawnTerms::clone(&terms));
            }

            // The jitter keeps nodes that started together from writing together.
            let period = PERIOD.mul_f64(rand::random_range(PERIOD_JITTER));
            let pause = if is_written { period } else { candidacy.config.retry_period };
            let next_write_at = clock::now() + pause;
            let contact_changed = async { evidence.wait_for(|evidence| evidence.own != contact).await.is_ok() };
            tokio::select! {
                Ok(()) = conditions.changed() => {}
                Ok(()) = peering.changed() => {}
                Ok(()) = withdrawn.changed() => {}
                true = contact_changed => {}
                () = timer.until(Some(next_write_at)) => {}
            }
        }
    }

    /// Writes the Lease once. Returns whether that succeeded.
    async fn write(&mut self, candidacy: &Candidacy, condition: &Condition) -> bool {
        match self.try_write(candidacy, condition).await {
            Ok(stored) => {
                self.stored = Some(stored);
                self.rejection = None;
                true
            }
            Err(error) => {
                // The stored version may have changed, so the next attempt reads it again.
                self.stored = None;
                self.log_rejection(candidacy, error);
                false
            }
        }
    }

    /// Reads the Lease if its version is unknown, and then replaces or creates it.
    async fn try_write(&mut self, candidacy: &Candidacy, condition: &Condition) -> Result<Lease, CallError> {
        let timeout = candidacy.config.renew_deadline;
        let name = candidacy.lease_name(&candidacy.node);
        let stored = match self.stored.take() {
            Some(stored) => Some(stored),
            None => self.store.get(ObjectName::new(&candidacy.config.namespace, &name), timeout).await?,
        };
        self.store.put(candidacy.build_lease(stored.as_ref(), condition), timeout).await
    }

    /// Logs a new rejection. The store logs transport errors, and conflicts are expected.
    fn log_rejection(&mut self, candidacy: &Candidacy, error: CallError) {
        let CallError::Answer(rejection) = error else { return };
        // `Doubled` is a conflict after a request was sent to several servers.
        let is_conflict = matches!(rejection, Rejection::Conflict | Rejection::AlreadyExists | Rejection::Doubled);
        if !is_conflict && self.rejection.as_ref() != Some(&rejection) {
            let lease = format!("{}/{}", candidacy.config.namespace, candidacy.lease_name(&candidacy.node));
            tracing::warn!(
                lease,
                reason = %rejection,
                event = "candidate_lease_denied",
                "failed to write this node's candidate lease; retrying. The node cannot receive a handover until the \
                 write succeeds"
            );
            self.rejection = Some(rejection);
        }
    }
}
