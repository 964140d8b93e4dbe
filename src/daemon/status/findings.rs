//! Writes the findings to the log, and records those about this node as Events on its Node.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::daemon::checks::state::has_own_events;
use vipcast_base::findings::{Code, Finding, Findings, Kind, Object, Severity};
use vipcast_base::time::Instant;
use vipcast_controller::writer::enqueue;
use vipcast_integrations::kube::events::{Notice, Subject};
use vipcast_runtime::clock::{now, wall};
use vipcast_runtime::publish;

/// A finding is reported once two consecutive samples have it, which skips the states of a start or a handover.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Events expire after an hour, so an error that lasts is reported again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3700);
/// The most Events per sample. One fault can affect thousands of addresses.
const MAX_EVENTS: usize = 10;

/// Identifies a finding although its text changes.
type Key = (Object, Code);

/// Decides when a finding is reported.
#[derive(Default)]
struct Journal {
    /// The findings of the last sample, and when each was last reported.
    reported_at: BTreeMap<Key, Option<Instant>>,
}

impl Journal {
    /// Returns the findings to report, and the reported ones that have gone.
    fn sample<'a>(&mut self, now: Instant, findings: &'a Findings) -> (Vec<&'a Finding>, BTreeSet<Key>) {
        let before = std::mem::take(&mut self.reported_at);
        let mut due = Vec::new();
        for finding in findings.iter() {
            let key = (finding.object.clone(), finding.code.clone());
            let last = before.get(&key).copied();
            let is_due = match last {
                None => false,
                Some(None) => true,
                Some(Some(at)) => finding.severity == Severity::Error && now >= at + REPEAT_INTERVAL,
            };
            let reported_at = self.reported_at.entry(key).or_insert(last.flatten());
            if is_due {
                *reported_at = Some(now);
                due.push(finding);
            }
        }
        let resolved = before.into_iter().filter(|(key, at)| at.is_some() && !self.reported_at.contains_key(key));
        (due, resolved.map(|(key, _)| key).collect())
    }
}

/// `events` is `None` without Kubernetes.
pub(crate) async fn report(
    list: publish::Receiver<Findings>,
    node: String,
    events: Option<mpsc::Sender<Notice>>,
) -> Infallible {
    let mut journal = Journal::default();
    loop {
        sleep(SAMPLE_INTERVAL).await;
        let findings = list.get();
        let (due, resolved) = journal.sample(now(), &findings);
        for (object, code) in resolved {
            tracing::info!(code = code.as_str(), %object, event = "finding_resolved", "resolved");
        }
        due.iter().copied().for_each(log);

        let Some(events) = &events else { continue };
        for finding in due.into_iter().filter(|finding| needs_node_event(finding)).take(MAX_EVENTS) {
            let notice = Notice::warning(Subject::node(&node), "NodeProblem", finding.to_string());
            // The API server rejects the duplicates of a finding that comes and goes. A full queue drops the Event.
            let occasion = wall().as_secs() / REPEAT_INTERVAL.as_secs();
            enqueue(events, Notice { occasion, ..notice });
        }
    }
}

fn log(finding: &Finding) {
    let Finding { object, remedy, cause, .. } = finding;
    let code = finding.code.as_str();
    let severity = finding.severity.name();
    if has_own_events(finding) || finding.is_advice() {
        tracing::info!(code, severity, %object, remedy, event = "finding", "{cause}");
    } else {
        tracing::warn!(code, severity, %object, remedy, event = "finding", "{cause}");
    }
}

/// The controller records the findings about API objects on those objects.
fn needs_node_event(finding: &Finding) -> bool {
    let is_about_api_object = matches!(finding.object.kind, Kind::Service | Kind::Pool | Kind::Resource);
    !is_about_api_object && !has_own_events(finding) && !finding.is_advice()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_reported_once_it_lasts_and_again_when_its_event_expires() {
        let mut journal = Journal::default();
        let mut sample = |seconds, cause: Option<&str>| {
            let finding = cause.map(|cause| Finding::error(Code::new("test"), Kind::Node.named("n1"), cause, "fix it"));
            let findings = finding.into_iter().collect();
            let (due, resolved) = journal.sample(Instant::from_boot(Duration::from_secs(seconds)), &findings);
            (due.len(), resolved.len())
        };
        assert_eq!(sample(0, Some("brief")), (0, 0));
        assert_eq!(sample(5, None), (0, 0));
        assert_eq!(sample(10, Some("refused")), (0, 0));
        assert_eq!(sample(15, Some("timed out")), (1, 0));
        assert_eq!(sample(20, Some("refused")), (0, 0));
        assert_eq!(sample(3715, Some("refused")), (1, 0));
        assert_eq!(sample(3720, None), (0, 1));
    }
}
