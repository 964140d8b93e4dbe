//! Publishes the findings of one check to the list of all findings.

use super::publish;
use vipcast_base::findings::Findings;

/// Keeps one check's part of the list current. No two publishers may publish equal findings.
#[derive(Debug)]
pub struct Publisher {
    list: publish::Sender<Findings>,
    published: Findings,
}

impl Publisher {
    pub fn new(list: &publish::Sender<Findings>) -> Self {
        Self { list: list.clone(), published: Findings::new() }
    }

    /// Replaces this publisher's findings. An edited copy of the last ones costs only as much as has changed.
    pub fn set(&mut self, findings: Findings) {
        self.list.update(|list| {
            for finding in findings.changed_keys(&self.published) {
                list.put(finding.clone(), findings.contains(finding));
            }
        });
        self.published = findings;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::findings::{Code, Finding, Kind};

    #[test]
    fn a_publisher_replaces_only_its_own_findings() {
        let [old, new, foreign] = ["old", "new", "foreign"]
            .map(|cause| Finding::warning(Code::new("test"), Kind::Other.named("a"), cause, ""));
        let list = publish::Sender::new(Findings::from([foreign.clone()]));
        let mut publisher = Publisher::new(&list);
        publisher.set([old].into());
        publisher.set([new.clone()].into());
        assert_eq!(*list.get(), Findings::from([new, foreign.clone()]));
        publisher.set(Findings::new());
        assert_eq!(*list.get(), Findings::from([foreign]));
    }
}
