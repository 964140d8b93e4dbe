//! Validates a configuration file for every node that its overrides describe, as `check --offline` does. Pure.

use vipcast_base::findings::summarize;
use vipcast_settings::options::NODE_NAME;
use vipcast_settings::{Checked, ConfigErrors, Diagnostic, File, HostFacts, RawConfig, Target};

/// The subject of the notes about the overrides as a whole.
const SUBJECT: &str = "overrides";

type Validation = Result<Checked, ConfigErrors>;

/// A file with overrides, and what is merged with it.
pub(super) struct Overrides<'a> {
    pub(super) file: &'a File,
    pub(super) raw: &'a RawConfig,
    pub(super) check: &'a dyn Fn(&RawConfig, &HostFacts) -> Validation,
}

impl Overrides<'_> {
    /// Fails with the errors of all nodes. Otherwise the result has their warnings, and the configuration of the node
    /// with the `own_name`, or else of one that no override selects, or else of the first.
    pub(super) fn validate(&self, own_name: Option<String>) -> Validation {
        let mut outcome = Outcome::default();
        let targets = self.file.targets();
        if own_name.is_some() {
            // The whole file, because a name in another override may be a misspelling of this one.
            let own = Target { name: own_name, ..Target::default() };
            outcome.add(&own, self.validate_completed(self.file, &own, &targets));
        }

        // The settings outside the overrides may be incomplete, but not wrong.
        let mut omissions = Vec::new();
        match self.validate_node(self.file, &Target::default()) {
            Err(errors) if self.are_omissions(&errors) => omissions = errors.0,
            result => outcome.add(&Target::default(), result),
        }

        for target in &targets {
            let file = self.file.without_other_nodes(target);
            outcome.add(target, self.validate_completed(&file, target, &targets));
        }

        let (true, Some(mut checked)) = (outcome.errors.is_empty(), outcome.merged) else {
            return Err(ConfigErrors(outcome.errors));
        };
        let text = format!("valid for {}", summarize(&targets));
        checked.notes.push(Diagnostic { subject: SUBJECT.to_owned(), text: text.into() });
        for Diagnostic { subject, text } in omissions {
            checked.notes.push(Diagnostic { subject, text: text.prefixed("every node needs an override: ") });
        }
        Ok(checked)
    }

    /// Validates a node whose further labels are unknown. An override that selects those may supply what it lacks.
    fn validate_completed(&self, file: &File, target: &Target, all: &[Target]) -> Validation {
        let errors = match self.validate_node(file, target) {
            Err(errors) if self.are_omissions(&errors) => errors,
            result => return result,
        };
        let mut completions = all.iter().filter_map(|other| target.with_labels_of(other));
        completions.find_map(|completed| self.validate_node(file, &completed).ok()).ok_or(errors)
    }

    /// Validates as the daemon does: at startup, and again when it knows its Node's labels.
    fn validate_node(&self, file: &File, target: &Target) -> Validation {
        let validate = |labels| {
            let options = file.options_for(target.name.as_deref().unwrap_or_default(), labels);
            let mut raw = self.raw.clone().with_file(options);
            // The name that the operator has given belongs to one of the nodes only.
            raw.unset(&NODE_NAME);
            let mut facts = HostFacts::elsewhere(&raw);
            if target.name.is_some() {
                facts.host_name.clone_from(&target.name);
            }
            (self.check)(&raw, &facts)
        };
        // The errors at startup come with a remark that the labels are unknown, so the others take precedence.
        let checked = validate(Some(&target.labels))?;
        validate(None)?;
        Ok(checked)
    }

    /// Whether no error concerns a value that is written in the file.
    fn are_omissions(&self, ConfigErrors(errors): &ConfigErrors) -> bool {
        !errors.iter().any(|error| self.file.is_subject_of(error))
    }
}

/// The results of the nodes so far. Each diagnostic appears once, and names the first node that has it.
#[derive(Default)]
struct Outcome {
    /// The first valid configuration, with the warnings of all.
    merged: Option<Checked>,
    errors: Vec<Diagnostic>,
    /// The errors and warnings so far, without their nodes.
    seen: Vec<Diagnostic>,
}

impl Outcome {
    fn add(&mut self, target: &Target, result: Validation) {
        match result {
            Ok(Checked { config, warnings, notes }) => {
                let warnings = self.keep_new(target, warnings);
                let first = || Checked { config, warnings: Vec::new(), notes: notes.clone() };
                let merged = self.merged.get_or_insert_with(first);
                merged.warnings.extend(warnings);
                // An option is unused only if no node uses it.
                merged.notes.retain(|note| notes.contains(note));
            }
            Err(ConfigErrors(errors)) => {
                let errors = self.keep_new(target, errors);
                self.errors.extend(errors);
            }
        }
    }

    fn keep_new(&mut self, target: &Target, diagnostics: Vec<Diagnostic>) -> Vec<Diagnostic> {
        let mut new = Vec::new();
        for mut diagnostic in diagnostics {
            if self.seen.contains(&diagnostic) {
                continue;
            }
            self.seen.push(diagnostic.clone());
            if *target != Target::default() {
                diagnostic.text = diagnostic.text.prefixed(format!("on {target}: "));
            }
            new.push(diagnostic);
        }
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::{Command, check};

    const HEAD: &str =
        "apiVersion: vipcast.io/v1alpha1\nkind: Config\nvips: [10.88.0.40]\ninterface: lo\nelection: {}\n";
    const PEERS: &str = "bgp: {peers: [{address: 10.0.0.1, as: 65001}]}";
    const NO_PEERS: &str = "bgp: {localAS: 65000}";

    /// The warnings and notes, or the errors.
    fn validate_text(text: &str, own_name: Option<&str>) -> Result<[Vec<String>; 2], Vec<String>> {
        let file = File::parse("c.yaml", text).unwrap();
        let raw = RawConfig::new(own_name.map(|name| (&NODE_NAME, name.to_owned())), []);
        let overrides = Overrides { file: &file, raw: &raw, check: &|raw, facts| check(raw, Command::Manager, facts) };
        let lines = |diagnostics: Vec<Diagnostic>| Vec::from_iter(diagnostics.iter().map(ToString::to_string));
        match overrides.validate(own_name.map(str::to_owned)) {
            Ok(checked) => Ok([lines(checked.warnings), lines(checked.notes)]),
            Err(errors) => Err(lines(errors.0)),
        }
    }

    fn document(base: &str, overrides: &[&str]) -> String {
        format!("{HEAD}{base}\noverrides: [{{{}}}]\n", overrides.join("}, {"))
    }

    #[track_caller]
    fn expect_valid(base: &str, overrides: &[&str]) -> Vec<String> {
        let [warnings, notes] = validate_text(&document(base, overrides), None).unwrap();
        assert_eq!(warnings, [""; 0]);
        notes
    }

    #[track_caller]
    fn expect_error(base: &str, overrides: &[&str], parts: &[&str]) {
        let errors = validate_text(&document(base, overrides), None).unwrap_err();
        assert!(errors.len() == 1 && parts.iter().all(|part| errors[0].contains(part)), "{errors:#?}");
    }

    #[test]
    fn the_example_is_valid_for_every_node() {
        let example = include_str!("../../../../docs/examples/config.yaml");
        let note = "overrides: valid for nodes with topology.kubernetes.io/rack=r2, node cp-3".to_owned();
        for own_name in [None, Some("cp-1"), Some("cp-3")] {
            assert_eq!(validate_text(example, own_name), Ok([vec![], vec![note.clone()]]));
        }
    }

    #[test]
    fn an_error_in_any_override_names_its_node() {
        for (selection, node) in [
            ("nodes: [CP-2, cp-3]", "on node cp-2: "),
            ("nodes: cp-2", "on node cp-2: "),
            ("nodeSelector: {rack: r2}", "on nodes with rack=r2: "),
            ("nodes: [cp-2], nodeSelector: {rack: r2}", "on node cp-2 with rack=r2: "),
        ] {
            let wrong = format!("{selection}, vips: [224.0.0.1]");
            // An override that would replace the value does not hide it.
            let overrides = [wrong.as_str(), "nodeSelector: {zone: a}, vips: [10.88.0.41]"];
            expect_error(PEERS, &overrides, &["overrides[0].vips", node]);
        }
    }

    #[test]
    fn an_error_outside_the_overrides_counts_although_all_replace_it() {
        let base = "bgp: {peers: [{address: 10.0.0.1, as: 65001}], holdTimeSeconds: 1}";
        expect_error(base, &["nodes: [a], bgp: {holdTimeSeconds: 9}"], &["bgp.holdTimeSeconds"]);
    }

    #[test]
    fn overrides_are_combined_only_for_the_same_node() {
        let short_lease = "nodes: [a], election: {leaseDurationSeconds: 5, renewDeadlineSeconds: 3}";
        let long_deadline = |node| format!("nodes: [{node}], election: {{renewDeadlineSeconds: 10}}");
        let text = |node| {
            let timers = "election: {leaseDurationSeconds: 15, renewDeadlineSeconds: 8}";
            document(PEERS, &[short_lease, &long_deadline(node)]).replace("election: {}", timers)
        };
        assert_eq!(validate_text(&text("b"), None).map(|[warnings, _]| warnings), Ok(vec![]));
        assert_ne!(validate_text(&text("a"), None).map(|[warnings, _]| warnings), Ok(vec![]));
    }

    #[test]
    fn peers_may_come_from_the_overrides_alone() {
        let in_rack = format!("nodeSelector: {{rack: r1}}, {PEERS}");
        let on_node = format!("nodes: [a], {PEERS}");
        for complete in [&in_rack, &on_node] {
            let notes = expect_valid(NO_PEERS, &[complete]);
            assert!(notes.iter().any(|note| note.contains("every node needs an override: ")), "{notes:#?}");
        }
        // These nodes may be in the rack.
        expect_valid(NO_PEERS, &[&in_rack, "nodes: [b], apiPort: 443", "nodeSelector: {zone: z}, apiPort: 443"]);

        let other_rack = "nodeSelector: {rack: r2}, apiPort: 443";
        expect_error(NO_PEERS, &[&in_rack, &on_node, other_rack], &["on nodes with rack=r2: ", "peer"]);
        expect_error(NO_PEERS, &[&on_node, "nodes: [b], apiPort: 443"], &["on node b: ", "peer"]);
        let errors = validate_text(&document(NO_PEERS, &[&on_node]), Some("c")).unwrap_err();
        assert!(errors[0].contains("on node c: "), "{errors:#?}");
    }

    #[test]
    fn the_name_of_one_node_does_not_apply_to_the_others() {
        let with_router_id = |number| format!("nodes: [cp-{number}], bgp: {{routerID: 10.0.0.1{number}}}");
        let with_peers = |number| format!("nodes: [cp-{number}], {PEERS}");
        for (base, [first, second]) in [(PEERS, [1, 2].map(with_router_id)), (NO_PEERS, [1, 2].map(with_peers))] {
            let [warnings, _] = validate_text(&document(base, &[&first, &second]), Some("cp-1")).unwrap();
            assert_eq!(warnings, [""; 0]);
        }
    }

    #[test]
    fn a_misspelled_name_still_gets_its_warning() {
        let [warnings, _] = validate_text(&document(PEERS, &["nodes: [cp01], apiPort: 443"]), Some("cp1")).unwrap();
        assert!(warnings.len() == 1 && warnings[0].contains("does not match this node"), "{warnings:#?}");
    }
}
