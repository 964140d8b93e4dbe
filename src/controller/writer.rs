//! What the tasks that write to Services share: the allocator, the DHCP client, and the writers of statuses and Events.
//!
//! Every node runs these tasks. [`terms`] tells each of them whether it is the one to write.

pub(crate) mod event_queue;
pub(super) mod reporting;
pub(super) mod service_api;
pub(super) mod terms;
pub(super) mod view;
pub(super) mod watch;

use tokio::sync::mpsc;

use self::event_queue::enqueue;
use crate::base::publish;
use crate::base::vip::Facts;
use crate::controller::reconcile::DesiredServices;
use crate::integrations::kube::Endpoints;
use crate::integrations::kube::events::Notice;

/// The inputs of the tasks that write to Services.
#[derive(Clone, Debug)]
pub(crate) struct ServiceWriter {
    /// The API servers.
    pub(crate) api: Endpoints,
    /// This node's name.
    pub(crate) node: String,
    /// The reconciled Services.
    pub(crate) desired: publish::Receiver<DesiredServices>,
    /// The election state.
    pub(crate) facts: publish::Receiver<Facts>,
    /// The Event queue.
    pub(crate) notices: mpsc::Sender<Notice>,
}

impl ServiceWriter {
    /// Queues an Event, and logs it if it is a warning.
    pub(super) fn notice(&self, notice: Notice) {
        if notice.is_warning {
            tracing::warn!(event = "service_warning", "{notice}");
        }
        // Drop the Event if the queue is full.
        enqueue(&self.notices, notice);
    }
}
