//! A watch that switches to an alternative for as long as the preferred one is denied.

use futures::StreamExt as _;
use futures::stream::BoxStream;

use super::ListError;

/// The endless sequence of a watch's events and failed lists.
pub type Updates<T> = BoxStream<'static, Result<T, ListError>>;

/// Which watch an update came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Preferred,
    Alternative,
}

/// Keeps retrying the preferred watch, and closes the alternative once that succeeds. Each switch starts with a full
/// list.
pub struct Fallback<T, F> {
    preferred: Updates<T>,
    /// `Some` from a denial of the preferred watch until its next successful update.
    alternative: Option<Updates<T>>,
    /// Starts the alternative watch. It returns `None` if there is none.
    open_alternative: F,
}

impl<T, F: Fn() -> Option<Updates<T>>> Fallback<T, F> {
    /// `open_alternative` starts the alternative watch, if there is one.
    pub fn new(preferred: Updates<T>, open_alternative: F) -> Self {
        Self { preferred, alternative: None, open_alternative }
    }

    /// Waits for the next update. Cancel safe.
    pub async fn next(&mut self) -> (Source, Result<T, ListError>) {
        let update = tokio::select! {
            Some(update) = self.preferred.next() => update,
            Some(update) = async { self.alternative.as_mut()?.next().await } => return (Source::Alternative, update),
            else => std::future::pending().await,
        };
        match &update {
            Ok(_) => self.alternative = None,
            Err(ListError::Denied(_)) if self.alternative.is_none() => self.alternative = (self.open_alternative)(),
            Err(_) => {}
        }
        (Source::Preferred, update)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, stream};
    use tokio::sync::mpsc;

    use super::*;
    use vipcast_base::call::CallError;

    #[test]
    fn the_alternative_runs_once_from_a_denial_until_the_preferred_watch_works() {
        let (preferred, mut updates) = mpsc::channel(1);
        let updates = stream::poll_fn(move |context| updates.poll_recv(context)).boxed();
        let mut fallback = Fallback::new(updates, || Some(stream::iter([Ok(1)]).chain(stream::pending()).boxed()));
        let denied = Err(ListError::Denied(CallError::forbidden("no")));
        let transient = Err(ListError::Transient(CallError::unavailable("down")));

        // What the preferred watch yields, and the first update of an alternative that this starts.
        for (update, expected) in
            [(transient, None), (denied.clone(), Some(1)), (denied.clone(), None), (Ok(0), None), (denied, Some(1))]
        {
            preferred.try_send(update.clone()).unwrap();
            assert_eq!(fallback.next().now_or_never(), Some((Source::Preferred, update)));
            let next = fallback.next().now_or_never();
            assert_eq!(next, expected.map(|value| (Source::Alternative, Ok(value))));
        }
    }
}
