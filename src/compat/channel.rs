//! Connects the `watch` channels of released signatures to the daemon's channels.
//!
//! A task forwards each value. It ends when its source closes, and so closes the other side.

use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;

use crate::base::publish;

/// A value that a forwarding task can own.
pub(super) trait Shareable: Send + Sync + 'static {}

impl<T: Send + Sync + 'static> Shareable for T {}

/// Returns a channel for the daemon that carries each value of a caller's channel, converted by `convert`.
pub(super) fn import<T: Shareable, I: Shareable>(
    mut source: watch::Receiver<T>,
    convert: fn(&T) -> I,
) -> publish::Receiver<I> {
    let (sink, receiver) = publish::channel(convert(&source.borrow_and_update()));
    spawn(async move {
        let forward = async {
            while source.changed().await.is_ok() {
                let value = convert(&source.borrow_and_update());
                sink.send(value);
            }
        };
        tokio::select! {
            () = forward => {}
            () = sink.closed() => {}
        }
    });
    receiver
}

/// Returns a channel for a caller that carries each value of one of the daemon's channels, converted by `convert`.
pub(super) fn export<T: Shareable, I: Shareable>(
    mut source: publish::Receiver<I>,
    convert: fn(&I) -> T,
) -> watch::Receiver<T> {
    let (sink, receiver) = watch::channel(convert(&source.get_and_update()));
    spawn(async move {
        tokio::select! {
            () = forward(source, &sink, convert) => {}
            () = sink.closed() => {}
        }
    });
    receiver
}

/// Lets the daemon publish on a caller's channel. `initial` converts the value that the channel has now.
pub(super) fn publish_to<T: Shareable, I: Shareable>(
    sink: watch::Sender<T>,
    initial: fn(&T) -> I,
    convert: fn(&I) -> T,
) -> publish::Sender<I> {
    let (sender, source) = publish::channel(initial(&sink.borrow()));
    spawn(async move { forward(source, &sink, convert).await });
    sender
}

async fn forward<T, I>(mut source: publish::Receiver<I>, sink: &watch::Sender<T>, convert: fn(&I) -> T) {
    while source.changed().await.is_ok() {
        sink.send_replace(convert(&source.get_and_update()));
    }
}

/// Runs a forwarding task. Released constructors also work outside a runtime, and the task then gets its own thread.
fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(task);
        return;
    }

    std::thread::spawn(move || {
        // If the runtime cannot be built, the task is dropped and the channel closes.
        if let Ok(runtime) = Builder::new_current_thread().build() {
            runtime.block_on(task);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_and_the_end_pass_through_both_directions_outside_a_runtime() {
        let (sender, source) = watch::channel(1_u32);
        let internal = import(source, |number| number * 10);
        let mut exported = export(internal, ToString::to_string);
        assert_eq!(*exported.borrow(), "10");

        sender.send_replace(2);
        drop(sender);
        Builder::new_current_thread().build().unwrap().block_on(async {
            exported.changed().await.unwrap();
            assert_eq!(*exported.borrow_and_update(), "20");
            assert!(exported.changed().await.is_err());
        });
    }
}
