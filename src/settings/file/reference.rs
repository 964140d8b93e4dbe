//! The keys of the configuration file, as `docs/configuration.md` lists them.

use super::layout::ROOT;
use super::selection::{NODE_SELECTOR_KEY, NODES_KEY};
use super::value_type::{Field, Target, ValueType};
use crate::options::Spec;

/// The flags whose key has a form of its own, each with the path of that key.
const OWN_FORMS: [(&str, &str); 4] =
    [("address", "vips"), ("bgppeers", "bgp.peers"), ("loadBalancers", "loadBalancers"), ("log", "log.level")];

/// The table rows of the keys that stand in no other table. A section has no row, because its keys name it.
pub(crate) fn rows() -> impl Iterator<Item = String> {
    all_fields().into_iter().filter_map(|(path, field)| {
        let is_section = matches!(field.value_type, ValueType::Keys(_));
        let has_flag = OWN_FORMS.iter().any(|(_, key)| *key == path);
        if is_section || has_flag || !matches!(field.target, Target::Custom) {
            return None;
        }
        Some(format!("| `{path}` | {} | {} |\n", type_name(&field.value_type), field.help))
    })
}

/// The table cell with the key that a peer or a VIP has for a key of `--bgpPeerOptions` or `--vipOptions`.
pub(crate) fn key_of_setting(name: &str) -> String {
    let fields = all_fields();
    let setting = fields.iter().find(|(_, field)| matches!(field.target, Target::Setting(other) if other == name));
    // `multihop` is a field of the peer itself.
    let found = setting.or_else(|| fields.iter().find(|(_, field)| field.key == name));
    match found.and_then(|(path, _)| path.split_once("[].")) {
        Some((_list, key)) => format!("`{key}`"),
        None => String::new(),
    }
}

/// The table cell with an option's key, and its type unless that is text or a boolean. Empty if it has no key.
pub(crate) fn key_of(option: &Spec) -> String {
    let sets_option = |(path, field): &(String, Field)| {
        matches!(field.target, Target::Option(spec) if spec.flag == option.flag)
            || OWN_FORMS.iter().any(|(flag, key)| *flag == option.flag && key == path)
    };
    let Some((path, field)) = all_fields().into_iter().find(sets_option) else {
        return String::new();
    };
    if matches!(field.value_type, ValueType::Switch | ValueType::Text | ValueType::Secret) {
        return format!("`{path}`");
    }
    format!("`{path}` ({})", type_name(&field.value_type))
}

/// Every key, with its path.
fn all_fields() -> Vec<(String, Field)> {
    let mut fields = Vec::new();
    add_fields(&ROOT, "", &mut fields);
    fields
}

/// Adds each key of a mapping and the keys below it. `prefix` is the path of the mapping.
fn add_fields(value_type: &ValueType, prefix: &str, fields: &mut Vec<(String, Field)>) {
    for field in value_type.fields() {
        let key = format!("{prefix}{}", field.key);
        fields.push((key.clone(), field));
        match field.value_type {
            // An override's other keys are already listed.
            ValueType::Patches(nested_type) => {
                for field in nested_type.fields().filter(|field| matches!(field.key, NODES_KEY | NODE_SELECTOR_KEY)) {
                    fields.push((format!("{key}[].{}", field.key), field));
                }
            }
            ValueType::List { item_type: nested_type, .. } => {
                // Of the two forms of an item, only the mapping has keys.
                let nested_type = if let ValueType::TextOr(mapping) = nested_type { mapping } else { nested_type };
                add_fields(nested_type, &format!("{key}[]."), fields);
            }
            // These keys are listed under the peers.
            ValueType::Keys(_) if field.key == "peerDefaults" => {}
            // Of the other types, only a mapping has fields, so the recursion ends at a scalar.
            nested_type => add_fields(&nested_type, &format!("{key}."), fields),
        }
    }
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
