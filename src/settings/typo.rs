//! Suggestions for misspelled names.

use super::options::OPTIONS;

/// The maximum edit distance that counts as a typo.
pub(super) const MAX_TYPO_DISTANCE: usize = 2;
/// The number of characters that are compared. It is far more than any known name has, and bounds the work for a huge
/// unknown key.
const MAX_COMPARED: usize = 256;

/// The known name that `name` is most likely a typo of, if any.
pub(super) fn closest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let (edits, closest) = candidates.map(|candidate| (distance(name, candidate), candidate)).min()?;
    if edits <= MAX_TYPO_DISTANCE { Some(closest) } else { None }
}

/// The length, without underscores, from which a variable name may differ in one letter.
const MIN_LENGTH_FOR_TYPO: usize = 8;

/// The known variable that differs from `name` only in case, underscores or one letter.
#[must_use]
pub fn intended_variable(name: &str) -> Option<&'static str> {
    // Generic names such as PORT belong to other programs.
    if !name.contains('_') {
        return None;
    }

    let normalized_name = normalize_variable(name);
    // In a short name, one different letter is probably not a typo.
    let max_edits = if normalized_name.len() >= MIN_LENGTH_FOR_TYPO { 1 } else { 0 };

    let mut candidates = Vec::new();
    for &variable in OPTIONS.iter().flat_map(|spec| spec.variables) {
        // Generic names are not suggested either, and a correct name is no typo.
        if !variable.contains('_') || variable == name {
            continue;
        }
        // The difference in length is a lower bound of the distance, and much cheaper.
        let normalized_variable = normalize_variable(variable);
        if normalized_variable.len().abs_diff(normalized_name.len()) > max_edits {
            continue;
        }
        let edits = distance(&normalized_variable, &normalized_name);
        if edits <= max_edits {
            candidates.push((edits, variable));
        }
    }
    let (_edits, closest_variable) = candidates.into_iter().min()?;
    Some(closest_variable)
}

fn normalize_variable(name: &str) -> String {
    name.replace('_', "").to_lowercase()
}

/// The Levenshtein distance.
pub fn distance(a: &str, b: &str) -> usize {
    let compared: String = a.chars().take(MAX_COMPARED).collect();
    strsim::levenshtein(&compared, b)
}
