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
