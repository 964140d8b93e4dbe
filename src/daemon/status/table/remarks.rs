//! Shortens and merges the remarks below a table, so that the output has each cause once. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::text::{MAX_FINDINGS, WIDTH};
use crate::daemon::status::causes::Cause;
use vipcast_base::findings::{Finding, Kind, Object};

/// What the output explains elsewhere.
pub(crate) struct Explained<'a> {
    /// The findings that are printed.
    findings: Vec<&'a Finding>,
    /// The objects of those findings, and of their effects.
    objects: BTreeSet<&'a Object>,
    /// The errors of the peers that are down. A finding or the peer's own remark has each.
    peer_errors: BTreeSet<String>,
}

impl<'a> Explained<'a> {
    pub(crate) fn new<'e>(causes: &[Cause<'a>], peer_errors: impl IntoIterator<Item = &'e String>) -> Self {
        let printed = causes.iter().take(MAX_FINDINGS);
        Self {
            findings: printed.clone().map(|cause| cause.finding).collect(),
            objects: printed.flat_map(Cause::objects).collect(),
            peer_errors: peer_errors.into_iter().map(|error| format!(": {error}")).collect(),
        }
    }

    /// Whether a printed finding concerns this peer.
    pub(crate) fn covers_peer(&self, peer: &str) -> bool {
        self.objects.contains(&Kind::Peer.named(peer))
    }

    /// Removes the peers' errors from a remark. If it repeats a finding, only a reference to that remains.
    pub(crate) fn shorten(&self, remark: &str) -> String {
        let mut remark = remark.to_owned();
        // An error can be the start of a longer one, which sorts after it.
        for error in self.peer_errors.iter().rev() {
            remark = remark.replace(error, "");
        }
        for finding in &self.findings {
            let reference = format!("see {} below", finding.code.as_str());
            let full_text = finding.message();
            let repeated = if remark.contains(&full_text) { &full_text } else { &finding.cause };
            if !finding.cause.is_empty() && remark.contains(repeated) {
                return remark.replacen(repeated, &reference, 1);
            }
        }
        remark
    }
}

/// Merges the remarks, each a subject and a text, that have the same text. They keep their order, and
/// every subject is named.
pub(crate) fn merge(remarks: impl IntoIterator<Item = (String, String)>) -> Vec<String> {
    let mut by_text = BTreeMap::<String, (usize, Vec<String>)>::new();
    for (position, (subject, text)) in remarks.into_iter().enumerate() {
        let (_, subjects) = by_text.entry(text).or_insert((position, Vec::new()));
        if !subject.is_empty() && subjects.last() != Some(&subject) {
            subjects.push(subject);
        }
    }
    let mut merged = Vec::from_iter(by_text);
    merged.sort_by_key(|(_, (position, _))| *position);
    merged.into_iter().flat_map(|(text, (_, subjects))| with_subjects(&subjects, text)).collect()
}

/// Puts the subjects before a text. A long list is split into lines, because a long remark would lose its middle.
fn with_subjects(subjects: &[String], text: String) -> Vec<String> {
    /// Leaves room for the indentation and the punctuation.
    const LIST_WIDTH: usize = WIDTH - 5;
    let Some((first, others)) = subjects.split_first() else { return vec![text] };
    let mut lines = Vec::new();
    let mut line = first.clone();
    for subject in others {
        if line.len() + subject.len() > LIST_WIDTH {
            lines.push(format!("{line},"));
            line.clone_from(subject);
        } else {
            line = format!("{line}, {subject}");
        }
    }
    lines.push(format!("{line}: {text}"));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::status::causes;
    use vipcast_base::findings::{Code, Kind};

    #[test]
    fn a_remark_repeats_neither_a_finding_nor_the_error_of_a_peer() {
        let findings = [Finding::error(Code::new("no_endpoints"), Kind::Service.named("a/web"), "no pods", "add one")];
        let errors = ["timed out".to_owned(), "timed out; wrong password".to_owned()];
        let explained = Explained::new(&causes::of_node(&findings), &errors);
        for (remark, expected) in [
            ("a is Idle: timed out; wrong password; b is Idle: timed out", "a is Idle; b is Idle"),
            ("no pods; add one", "see no_endpoints below"),
            ("not served: no pods", "not served: see no_endpoints below"),
            ("this node is drained", "this node is drained"),
        ] {
            assert_eq!(explained.shorten(remark), expected);
        }
    }

    #[test]
    fn a_finding_that_is_not_printed_explains_no_peer() {
        let error = |number: usize| Finding::error(Code::new("test"), Kind::Service.named(number), "fails", "fix it");
        for (count, is_covered) in [(MAX_FINDINGS - 1, true), (MAX_FINDINGS, false)] {
            let peer = Finding::warning(Code::new("test"), Kind::Peer.named("a"), "fails", "fix it");
            let findings: Vec<Finding> = (0..count).map(error).chain([peer]).collect();
            assert_eq!(Explained::new(&causes::of_node(&findings), []).covers_peer("a"), is_covered);
        }
    }

    #[test]
    fn equal_remarks_are_one_line() {
        let remarks = [("n1", "z"), ("n2", "a"), ("n3", "z"), ("", "m")];
        let merged = merge(remarks.map(|(subject, text)| (subject.to_owned(), text.to_owned())));
        assert_eq!(merged, ["n1, n3: z", "n2: a", "m"]);
    }
}
