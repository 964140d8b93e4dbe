//! The channel on which a component publishes its latest state.
//!
//! It wraps tokio's `watch`, whose guards lock the channel for as long as they live: a second borrow deadlocks if a
//! publisher is waiting. Here a reader gets an `Arc` of the value, and holds no lock.

#![expect(clippy::disallowed_types, clippy::disallowed_methods, reason = "this module wraps the raw channel")]

use std::sync::Arc;

use tokio::sync::watch;

/// All senders of a channel are gone.
pub type Closed = watch::error::RecvError;

/// Creates a channel with an initial value, which the receiver has seen.
pub fn channel<T>(initial: T) -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = watch::channel(Arc::new(initial));
    (Sender(sender), Receiver(receiver))
}

/// A receiver whose value never changes. Its channel is closed.
pub fn constant<T>(value: T) -> Receiver<T> {
    let (_, receiver) = channel(value);
    receiver
}

/// Publishes values. Publishing never fails, even without receivers.
#[derive(Debug, Default)]
pub struct Sender<T>(watch::Sender<Arc<T>>);

/// Reads the latest value, and waits for the next.
#[derive(Debug)]
pub struct Receiver<T>(watch::Receiver<Arc<T>>);

impl<T> Sender<T> {
    pub fn new(initial: T) -> Self {
        Self(watch::Sender::new(Arc::new(initial)))
    }

    /// A receiver that has seen the current value.
    pub fn subscribe(&self) -> Receiver<T> {
        Receiver(self.0.subscribe())
    }

    /// The current value.
    pub fn get(&self) -> Arc<T> {
        self.0.borrow().clone()
    }

    /// Publishes `value` and wakes the receivers, even if it equals the last one.
    pub fn send(&self, value: T) {
        self.0.send_replace(Arc::new(value));
    }

    /// Publishes `value`. Wakes the receivers, and returns true, if it differs from the last one.
    pub fn set(&self, value: T) -> bool
    where
        T: PartialEq,
    {
        self.0.send_if_modified(|current| {
            let is_changed = **current != value;
            *current = Arc::new(value);
            is_changed
        })
    }

    /// Edits the value. Wakes the receivers, and returns true, if the result differs. `edit` runs under the channel's
    /// lock, so it must not use a channel.
    pub fn update(&self, edit: impl FnOnce(&mut T)) -> bool
    where
        T: Clone + PartialEq,
    {
        self.0.send_if_modified(|current| {
            let before = current.clone();
            edit(Arc::make_mut(current));
            **current != *before
        })
    }

    /// Like [`Self::update`], but `edit` decides whether to wake the receivers.
    pub fn update_if(&self, edit: impl FnOnce(&mut T) -> bool) -> bool
    where
        T: Clone,
    {
        self.0.send_if_modified(|current| edit(Arc::make_mut(current)))
    }

    /// Completes once all receivers are gone.
    pub async fn closed(&self) {
        self.0.closed().await;
    }
}

impl<T> Receiver<T> {
    /// The current value.
    pub fn get(&self) -> Arc<T> {
        self.0.borrow().clone()
    }

    /// The current value, which then counts as seen.
    pub fn get_and_update(&mut self) -> Arc<T> {
        self.0.borrow_and_update().clone()
    }

    /// Calls `read` with the current value, which then counts as seen. No other value is published until it returns.
    /// This is for a reader whose effect must be visible to the next publisher; all others use [`Self::get`].
    pub fn read_locked<R>(&mut self, read: impl FnOnce(&T) -> R) -> R {
        read(&self.0.borrow_and_update())
    }

    /// Waits for a value that has not been seen, which then counts as seen. Cancel safe.
    pub async fn changed(&mut self) -> Result<(), Closed> {
        self.0.changed().await
    }

    /// Whether the current value has not been seen.
    pub fn has_changed(&self) -> Result<bool, Closed> {
        self.0.has_changed()
    }

    /// Makes the current value count as not seen.
    pub fn mark_changed(&mut self) {
        self.0.mark_changed();
    }

    /// Waits until the value, including the current one, satisfies `is_wanted`. Cancel safe.
    pub async fn wait_for(&mut self, mut is_wanted: impl FnMut(&T) -> bool) -> Result<Arc<T>, Closed> {
        loop {
            let value = self.get_and_update();
            if is_wanted(&value) {
                return Ok(value);
            }
            drop(value);
            self.changed().await?;
        }
    }
}

impl<T: Send + Sync + 'static> Receiver<T> {
    /// A channel that follows every value, but wakes its receivers only if `differs` from the last one. Other changes
    /// then wake one task, however many receivers there are.
    pub fn filtered(mut self, differs: fn(&T, &T) -> bool) -> Self {
        let (sender, receiver) = watch::channel(self.get_and_update());
        tokio::spawn(async move {
            while self.changed().await.is_ok() {
                let new = self.get_and_update();
                sender.send_if_modified(|current| {
                    let old = std::mem::replace(current, new);
                    differs(&old, current)
                });
            }
        });
        Self(receiver)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_was_read_neither_blocks_nor_follows_the_publisher() {
        let (sender, receiver) = channel(vec![1]);
        let first = receiver.get();
        assert!(sender.update(|list| list.push(2)));
        assert_eq!(*first, [1]);
        assert_eq!(*receiver.get(), [1, 2]);
    }

    #[test]
    fn only_send_wakes_receivers_for_an_equal_value() {
        let (sender, receiver) = channel(1);
        assert!(!sender.set(1));
        assert!(!sender.update(|value| *value = 1));
        assert_eq!(receiver.has_changed().ok(), Some(false));
        sender.send(1);
        assert_eq!(receiver.has_changed().ok(), Some(true));
    }

    #[tokio::test]
    async fn a_filtered_channel_follows_every_value_but_wakes_only_for_a_difference() {
        let (sender, receiver) = channel(10);
        let mut tens = receiver.filtered(|old, new| old / 10 != new / 10);
        sender.set(11);
        tokio::task::yield_now().await;
        assert_eq!((*tens.get(), tens.has_changed().ok()), (11, Some(false)));

        sender.set(20);
        drop(sender);
        assert!(tens.changed().await.is_ok());
        assert_eq!(*tens.get(), 20);
        assert!(tens.changed().await.is_err());
    }

    #[tokio::test]
    async fn the_last_value_satisfies_a_wait_after_the_sender_is_gone() {
        let (sender, mut receiver) = channel(1);
        sender.set(2);
        drop(sender);
        assert_eq!(receiver.wait_for(|value| *value == 2).await.ok(), Some(Arc::new(2)));
        assert!(receiver.wait_for(|value| *value == 3).await.is_err());
    }
}
