//! Publishes values on `watch` channels, waking receivers only on a change.
//!
//! Preserves the released `vipcast::publish`. The daemon has its own channels in `base::publish`, so only callers and
//! the other released modules use these.

use tokio::sync::watch;

/// Publishes this value in place of the last one.
pub fn set<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| {
        let differs = *current != value;
        *current = value;
        differs
    });
}

/// Changes what is published.
pub fn change<T: Clone + PartialEq>(sender: &watch::Sender<T>, change: impl FnOnce(&mut T)) {
    sender.send_if_modified(|current| {
        let before = current.clone();
        change(current);
        *current != before
    });
}
