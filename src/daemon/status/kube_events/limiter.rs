//! Limits the rate of Kubernetes Events for each topic, without losing the final state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::Topic;
use crate::base::time::Instant;
use crate::integrations::kube::events::Notice;

/// The number of Events per topic and window that are sent immediately. After that only the latest is sent, following a
/// quiet period or at the end of the window. A flapping session thus reports its final state without a flood.
const BURST: u32 = 5;
/// The length of a window. The text of a deferred notice names it.
const WINDOW: Duration = Duration::from_secs(600);
/// How long a topic must be quiet before its deferred notice is sent.
const QUIET_PERIOD: Duration = Duration::from_secs(30);

/// The rate limit state of each topic.
#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    windows: BTreeMap<Topic, Window>,
    /// When each window ends. All have the same length, so they end in the order in which they began.
    ends: VecDeque<(Instant, Topic)>,
    /// When each deferred notice is due.
    deferred: BTreeSet<(Instant, Topic)>,
}

/// The rate limit of one topic, which starts with its first notice.
#[derive(Debug)]
struct Window {
    end: Instant,
    /// The number of notices in this window, whether or not they were sent.
    count: u32,
    /// The latest deferred notice and its due time.
    deferred: Option<(Instant, Notice)>,
}

impl RateLimiter {
    /// When the next deferred notice is due.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.deferred.first().map(|(due_at, _)| *due_at)
    }

    /// Returns the notice if the rate limit allows it, and defers it otherwise.
    pub(super) fn admit(&mut self, now: Instant, topic: Topic, notice: Notice) -> Option<Notice> {
        let window = self.windows.entry(topic.clone()).or_insert_with(|| {
            self.ends.push_back((now + WINDOW, topic.clone()));
            Window { end: now + WINDOW, count: 0, deferred: None }
        });
        window.count += 1;
        if window.count <= BURST {
            return Some(notice);
        }

        // Only the latest notice is kept, and each one restarts the quiet period.
        let due_at = window.end.min(now + QUIET_PERIOD);
        let superseded = window.deferred.replace((due_at, notice));
        if let Some((previous_due_at, _)) = superseded {
            self.deferred.remove(&(previous_due_at, topic.clone()));
        }
        self.deferred.insert((due_at, topic));
        None
    }

    /// Returns the deferred notices that are due, and removes expired windows.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Notice> {
        let mut notices = Vec::new();
        while self.deferred.first().is_some_and(|(due_at, _)| *due_at <= now)
            && let Some((_, topic)) = self.deferred.pop_first()
        {
            if let Some(window) = self.windows.get_mut(&topic) {
                notices.extend(window.take_deferred());
            }
        }
        // No notice is due after the end of its window, so these have none left.
        while let Some((_, topic)) = self.ends.pop_front_if(|(end, _)| *end <= now) {
            self.windows.remove(&topic);
        }
        notices
    }
}

impl Window {
    fn take_deferred(&mut self) -> Option<Notice> {
        let (_, notice) = self.deferred.take()?;
        let text = format!("{} ({} similar events in ten minutes)", notice.text, self.count);
        Some(Notice { text, ..notice })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::integrations::kube::events::Subject;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    #[test]
    fn flapping_is_rate_limited() {
        let notice = |n: u64| Notice::normal(Subject::node("n1"), "Fit", n.to_string());
        let mut limiter = RateLimiter::default();

        // Of nine notices in seconds 0 to 8, only the first `BURST` are sent at once.
        let sent = (0..9).filter_map(|n| limiter.admit(at(n), Topic::Health, notice(n))).collect::<Vec<_>>();
        assert_eq!(sent, (0..5).map(notice).collect::<Vec<_>>());

        // The last one follows after `QUIET_PERIOD`.
        assert_eq!(limiter.take_due(at(37)), []);
        let deferred = |n, count| Notice { text: format!("{n} ({count} similar events in ten minutes)"), ..notice(n) };
        assert_eq!(limiter.take_due(at(38)), [deferred(8, 9)]);

        // The end of the window, at second 600, cuts the quiet period short.
        assert_eq!(limiter.admit(at(590), Topic::Health, notice(9)), None);
        assert_eq!(limiter.take_due(at(599)), []);
        assert_eq!(limiter.take_due(at(600)), [deferred(9, 10)]);

        // The next window allows a new burst, and leaves no state behind when it ends.
        assert_eq!(limiter.admit(at(601), Topic::Health, notice(10)), Some(notice(10)));
        assert_eq!(limiter.take_due(at(1201)), []);
        assert!(limiter.windows.is_empty() && limiter.ends.is_empty() && limiter.deferred.is_empty());
    }
}
