//! Publishes values on `watch` channels, waking receivers only on a change.

use tokio::sync::watch;

/// Publishes this value in place of the last one.
pub fn set<T: PartialEq>(to: &watch::Sender<T>, value: T) {
    to.send_if_modified(|known| {
        let differs = *known != value;
        *known = value;
        differs
    });
}

/// Changes what is published.
pub fn change<T: Clone + PartialEq>(of: &watch::Sender<T>, change: impl FnOnce(&mut T)) {
    of.send_if_modified(|known| {
        let before = known.clone();
        change(known);
        *known != before
    });
}
