//! What the tasks that write to Services share: the allocator, the DHCP client, and the writers of statuses and Events.
//!
//! Every node runs these tasks. [`terms`] tells each of them whether it is the one to write.

pub(crate) mod reporting;
pub(super) mod service_api;
pub(super) mod terms;
pub(super) mod view;
pub(super) mod watch;

use tokio::sync::mpsc;

use crate::reconcile::{DesiredServices, ServiceVerdict};
use vipcast_base::call::{CallError, Fault, Rejection};
use vipcast_base::text::elide;
use vipcast_base::vip::Facts;
use vipcast_integrations::kube::Endpoints;
use vipcast_integrations::kube::events::{Notice, Subject};
use vipcast_runtime::publish;

/// The reason of an Event about a Service without an address.
pub(super) const NO_ADDRESS: &str = "NoAddress";
/// The reason of an Event about an invalid setting or a rejected address.
pub(super) const REFUSED: &str = "Refused";

/// The reason of an Event about a write that the API has rejected or has not completed.
const WRITE_FAILED: &str = "WriteFailed";

/// The most bytes of a message, which is the limit of `events.k8s.io`.
const MAX_MESSAGE: usize = 1024;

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
        enqueue(&self.notices, notice);
    }
}

/// Queues an Event. A full queue drops it.
pub fn enqueue(queue: &mpsc::Sender<Notice>, notice: Notice) {
    let text = elide(&notice.text, MAX_MESSAGE).into_owned();
    let _ = queue.try_send(Notice { text, ..notice });
}

impl ServiceVerdict {
    /// The Service as the involved object of an Event.
    pub fn subject(&self) -> Subject {
        let (namespace, name) = self.name.parts();
        Subject::service(namespace, name, &self.request.uid)
    }

    /// The Event about a failed write of `part`. `None` if the cause cannot lie with this Service.
    pub(super) fn write_failure(&self, part: &str, error: &CallError) -> Option<Notice> {
        let remedy = match error {
            CallError::Rejected(Rejection::Conflict) => return None,
            CallError::Unavailable(failure) if failure.fault != Fault::Other => return None,
            CallError::Unavailable(_) => "; if this lasts, check the admission webhooks and the size of the Service",
            CallError::Rejected(_) | CallError::Forbidden(_) => "",
        };
        let text = format!("failed to write the {part}, and will retry: {error}{remedy}");
        Some(Notice::warning(self.subject(), WRITE_FAILED, text))
    }
}
