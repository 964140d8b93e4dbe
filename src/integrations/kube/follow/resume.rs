//! The resume step of a [`Watcher`]: a broken watch continues from its version, without another list.
//!
//! A server accepts a `resourceVersion` that is ahead of a restored etcd, and then stays silent. So a small consistent
//! read comes first.

use std::fmt::Debug;

use k8s_openapi::serde::de::DeserializeOwned;
use kube::api::{ListParams, Resource};

use super::restore::{revision, went_back};
use super::{Selector, Stage, Watcher};

impl<K> Watcher<K>
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
    K::DynamicType: Default,
{
    /// Chooses the step after a watch that has ended early at the version `from`.
    pub(super) fn plan_resumption(&mut self, from: String) {
        // The list of one object costs no more than the read that a resumption needs.
        let is_single_object = matches!(self.scope.select, Selector::Named(_));
        if self.may_resume && !is_single_object {
            self.may_resume = false;
            self.stage = Stage::Resume { from };
        }
    }

    /// Lets the watch continue if etcd has reached its version. Otherwise the next step is a list.
    pub(super) async fn resume(&mut self, from: String) {
        self.retries.wait().await;
        // If no server answers, etcd may be restored and pass this version before the next read.
        let Ok(current) = self.fetch_revision(ListParams::default().limit(1)).await else {
            return self.retries.back_off();
        };
        let last_seen = revision(&from);
        if went_back(last_seen, current) {
            self.route.report_restore();
        } else if last_seen.is_some() && current.is_some() {
            self.stage = Stage::Open { from };
        }
    }
}
