//! The reference table of configuration file keys.

use super::layout::ROOT;
use super::selection::{NODE_SELECTOR_KEY, NODES_KEY};
use super::value_type::{Field, Target, ValueType};

/// The rows of the table in `docs/configuration.md`.
pub(in crate::settings) fn rows() -> impl Iterator<Item = String> {
    let mut rows = Vec::new();
    add_rows(&ROOT, "", &mut rows);
    rows.into_iter()
}

/// Adds a row for each key of a mapping and for the keys below it. `prefix` is the path of the mapping.
fn add_rows(value_type: &ValueType, prefix: &str, rows: &mut Vec<String>) {
    for field in value_type.fields() {
        let key = format!("{prefix}{}", field.key);
        rows.push(format_row(&key, &field));
        match field.value_type {
            // An override's other keys are already listed.
            ValueType::Patches(nested_type) => {
                for field in nested_type.fields().filter(|field| matches!(field.key, NODES_KEY | NODE_SELECTOR_KEY)) {
                    rows.push(format_row(&format!("{key}[].{}", field.key), &field));
                }
            }
            ValueType::List { item_type: nested_type, .. } => {
                // Of the two forms of an item, only the mapping has keys.
                let nested_type = if let ValueType::TextOr(mapping) = nested_type { mapping } else { nested_type };
                add_rows(nested_type, &format!("{key}[]."), rows);
            }
            // These keys are listed under the peers.
            ValueType::Keys(_) if field.key == "peerDefaults" => {}
            // Of the other types, only a mapping has fields, so the recursion ends at a scalar.
            nested_type => add_rows(&nested_type, &format!("{key}."), rows),
        }
    }
}

fn format_row(path: &str, field: &Field) -> String {
    format!("| `{path}` | {} | {} |\n", type_name(&field.value_type), description(field, path))
}

fn type_name(value_type: &ValueType) -> String {
    match value_type {
        ValueType::Switch => "boolean".to_owned(),
        ValueType::Number { min, max } => format!("{min} to {max}"),
        ValueType::NumberOr { min, max, keyword } => format!("{min} to {max}, or `{keyword}`"),
        ValueType::Text | ValueType::Secret => "text".to_owned(),
        ValueType::Keyword(keywords) => {
            keywords.iter().map(|keyword| format!("`{keyword}`")).collect::<Vec<_>>().join(", ")
        }
        ValueType::List { .. } | ValueType::Patches(_) => "list".to_owned(),
        ValueType::TextOr(_) => "text, or a mapping".to_owned(),
        ValueType::Keys(_) | ValueType::Labels => "mapping".to_owned(),
    }
}

/// The key's description, or the name of its equivalent option.
fn description(field: &Field, path: &str) -> String {
    if !field.help.is_empty() {
        return field.help.to_owned();
    }
    match field.target {
        Target::Option(spec) if spec.is_flag => format!("`--{}`", spec.flag),
        // An option without a flag is named after its variable.
        Target::Option(spec) => format!("`{}`", spec.flag),
        Target::Setting(name) if path.starts_with("vips[]") => format!("`{name}` of `--vipOptions`"),
        Target::Setting(name) => format!("`{name}` of `--bgpPeerOptions`"),
        Target::Custom => String::new(),
    }
}
