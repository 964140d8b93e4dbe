//! Lets a test read what its own thread logs. Operators' alerts and searches depend on the events and their keys.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Once;

use tracing::field::Field;
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

/// The values of one line by their keys, which include `level`.
type Line = BTreeMap<&'static str, String>;

thread_local! {
    /// `None` in a thread that does not capture.
    static LINES: RefCell<Option<Vec<Line>>> = const { RefCell::new(None) };
}

/// The lines that this thread has logged since [`Self::start`].
pub struct CapturedLog(());

impl CapturedLog {
    /// The subscriber is global, because `tracing` caches for all threads whether a line is wanted.
    pub fn start() -> Self {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(|| {
            tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Capture)).unwrap();
            tracing::callsite::rebuild_interest_cache();
        });
        LINES.set(Some(Vec::new()));
        Self(())
    }

    /// The value of `key` in each line of this event. It is empty in a line without that key.
    pub fn values(&self, event: &str, key: &str) -> Vec<String> {
        LINES.with_borrow(|lines| {
            let of_event = lines.iter().flatten().filter(|line| line.get("event").is_some_and(|name| name == event));
            of_event.map(|line| line.get(key).cloned().unwrap_or_default()).collect()
        })
    }

    pub fn count(&self, event: &str) -> usize {
        self.values(event, "level").len()
    }
}

struct Capture;

impl<S: Subscriber> Layer<S> for Capture {
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::sometimes()
    }

    fn enabled(&self, _: &Metadata<'_>, _: Context<'_, S>) -> bool {
        LINES.try_with(|lines| lines.borrow().is_some()).unwrap_or(false)
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = Line::from([("level", event.metadata().level().to_string())]);
        event.record(&mut |field: &Field, value: &dyn Debug| {
            line.insert(field.name(), format!("{value:?}").trim_matches('"').to_owned());
        });
        LINES.with_borrow_mut(|lines| lines.get_or_insert_default().push(line));
    }
}
