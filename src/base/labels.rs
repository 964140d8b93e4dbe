//! Kubernetes labels and their selectors. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

pub const MAX_REQUIREMENTS: usize = 32;
/// The legacy and the current label of control-plane nodes.
pub const CONTROL_PLANE_LABELS: [&str; 2] = ["node-role.kubernetes.io/master", "node-role.kubernetes.io/control-plane"];

/// The labels of an object.
pub type Labels = BTreeMap<String, String>;

/// A label selector in the syntax of `kubectl --selector`. The empty selector matches every object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector(pub Vec<Requirement>);

/// A condition on one label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirement {
    pub key: String,
    /// `None` tests only whether the key exists.
    pub values: Option<BTreeSet<String>>,
    pub is_negated: bool,
}

impl Selector {
    /// `None` if the text is invalid, or has more than [`MAX_REQUIREMENTS`] requirements.
    pub fn parse(text: &str) -> Option<Self> {
        if text.is_empty() {
            return Some(Self::default());
        }

        // One part beyond the limit is enough to detect a selector that is too long.
        let parts = split_requirements(text).take(MAX_REQUIREMENTS + 1);
        let requirements: Vec<Requirement> = parts.map(Requirement::parse).collect::<Option<_>>()?;
        if requirements.len() > MAX_REQUIREMENTS {
            return None;
        }
        Some(Self(requirements))
    }

    /// How many requirements a text has, whether they are valid or not.
    pub fn count_requirements(text: &str) -> usize {
        split_requirements(text).count()
    }

    /// Whether an object matches. An object with unknown labels matches only the empty selector.
    pub fn matches(&self, labels: Option<&Labels>) -> bool {
        let Some(labels) = labels else { return self.0.is_empty() };
        self.0.iter().all(|requirement| requirement.matches(labels))
    }
}

impl Requirement {
    /// Parses `key in (a,b)`, `key notin (a,b)`, `key!=a`, `key==a`, `key=a`, `!key` or `key`.
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let requirement = if let Some((head, set)) = text.split_once('(') {
            let (key, operator) = head.trim().rsplit_once(char::is_whitespace)?;
            let requirement = Self::new(key, Some(set.strip_suffix(')')?));
            match operator {
                "in" => requirement,
                "notin" => requirement.negated(),
                _ => return None,
            }
        } else if let Some((key, value)) = text.split_once("!=") {
            Self::new(key, Some(value)).negated()
        } else if let Some((key, value)) = text.split_once("==").or_else(|| text.split_once('=')) {
            Self::new(key, Some(value))
        } else if let Some(key) = text.strip_prefix('!') {
            Self::new(key, None).negated()
        } else {
            Self::new(text, None)
        };
        requirement.is_valid().then_some(requirement)
    }

    fn new(key: &str, values: Option<&str>) -> Self {
        let values = values.map(|list| list.split(',').map(|value| value.trim().into()).collect());
        Self { key: key.trim().to_owned(), values, is_negated: false }
    }

    fn negated(self) -> Self {
        Self { is_negated: true, ..self }
    }

    fn matches(&self, labels: &Labels) -> bool {
        let is_present = match &self.values {
            Some(values) => labels.get(&self.key).is_some_and(|value| values.contains(value)),
            None => labels.contains_key(&self.key),
        };
        if self.is_negated { !is_present } else { is_present }
    }

    /// Whether the key has the form `[prefix/]name`, and it and the values have only the characters of a label.
    fn is_valid(&self) -> bool {
        let is_key = self.key.splitn(2, '/').all(|part| !part.is_empty() && has_only_label_characters(part));
        is_key && self.values.iter().flatten().all(|value| has_only_label_characters(value))
    }
}

/// Splits a selector at its commas. A comma in parentheses separates values, not requirements.
fn split_requirements(text: &str) -> impl Iterator<Item = &str> {
    let mut in_set = false;
    text.split(move |c| {
        match c {
            '(' => in_set = true,
            ')' => in_set = false,
            _ => {}
        }
        c == ',' && !in_set
    })
}

fn has_only_label_characters(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_match_as_in_kubectl() {
        let labels = Labels::from([("rack".into(), "a".into()), ("example.com/edge".into(), String::new())]);
        let matches = |text| Selector::parse(text).map(|selector| selector.matches(Some(&labels)));
        for text in ["", "rack=a", " rack == a , example.com/edge", "rack in (b, a),!gpu", "zone!=x", "zone notin (x)"]
        {
            assert_eq!(matches(text), Some(true), "{text}");
        }
        for text in ["rack=b", "rack!=a", "!rack", "gpu", "rack notin (a,b)", "rack=a,zone in (x)"] {
            assert_eq!(matches(text), Some(false), "{text}");
        }
        for text in ["rack: a", "=a", "rack=a,", "rack in (a", "rack of (a)", "{\"rack\":\"a\"}", "a/b/c", "a=b=c"] {
            assert_eq!(matches(text), None, "{text}");
        }
        assert!(Selector::default().matches(None) && !Selector::parse("!gpu").unwrap().matches(None));
    }
}
