//! The reference table of configuration file keys.

use super::layout::ROOT;
use super::value_type::{Field, Target, ValueType};

/// The rows of the table in `docs/configuration.md`.
pub(in crate::settings) fn rows() -> impl Iterator<Item = String> {
    let mut all = Vec::new();
    add(&ROOT, "", &mut all);
    all.into_iter()
}

fn add(value_type: &ValueType, before: &str, rows: &mut Vec<String>) {
    for field in value_type.fields() {
        let key = format!("{before}{}", field.key);
        rows.push(format!("| `{key}` | {} | {} |\n", kind(&field.value_type), what(&field, &key)));
        match field.value_type {
            // An override's other keys are already listed.
            ValueType::Patches(of) => {
                for field in of.fields().filter(|field| matches!(field.key, "nodes" | "nodeSelector")) {
                    rows.push(format!(
                        "| `{key}[].{}` | {} | {} |\n",
                        field.key,
                        kind(&field.value_type),
                        what(&field, &key)
                    ));
                }
            }
            ValueType::List { of, .. } => {
                let of = if let ValueType::TextOr(mapping) = of { mapping } else { of };
                add(of, &format!("{key}[]."), rows);
            }
            // These keys are listed under the peers.
            ValueType::Keys(_) if field.key == "peerDefaults" => {}
            of => add(&of, &format!("{key}."), rows),
        }
    }
}

fn kind(value_type: &ValueType) -> String {
    match value_type {
        ValueType::Switch => "boolean".to_owned(),
        ValueType::Number { from, to } => format!("{from} to {to}"),
        ValueType::NumberOr { from, to, word } => format!("{from} to {to}, or `{word}`"),
        ValueType::Text | ValueType::Secret => "text".to_owned(),
        ValueType::Keyword(words) => words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", "),
        ValueType::List { .. } | ValueType::Patches(_) => "list".to_owned(),
        ValueType::TextOr(_) => "text, or a mapping".to_owned(),
        ValueType::Keys(_) | ValueType::Labels => "mapping".to_owned(),
    }
}

/// The key's description, or the name of its equivalent option.
fn what(field: &Field, path: &str) -> String {
    match field.target {
        _ if !field.help.is_empty() => field.help.to_owned(),
        Target::Option(spec) if spec.is_flag => format!("`--{}`", spec.flag),
        Target::Option(spec) => format!("`{}`", spec.flag),
        Target::Setting(name) if path.starts_with("vips[]") => format!("`{name}` of `--vipOptions`"),
        Target::Setting(name) => format!("`{name}` of `--bgpPeerOptions`"),
        Target::Custom => String::new(),
    }
}
