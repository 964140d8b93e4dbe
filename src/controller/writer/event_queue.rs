//! Passes Events to their writer, with a bounded message.

use tokio::sync::mpsc;

use crate::base::text::elide;
use crate::integrations::kube::events::Notice;

/// The most bytes of a message, which is the limit of `events.k8s.io`.
const MAX_MESSAGE: usize = 1024;

/// Queues an Event. A full queue drops it.
pub(crate) fn enqueue(queue: &mpsc::Sender<Notice>, notice: Notice) {
    let text = elide(&notice.text, MAX_MESSAGE).into_owned();
    let _ = queue.try_send(Notice { text, ..notice });
}
