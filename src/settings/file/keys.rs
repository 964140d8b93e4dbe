//! The reference table of configuration file keys.

use super::form::{Field, Form, Target};
use super::typed::ROOT;
use crate::settings::options::named;

/// The rows of the table in `docs/configuration.md`.
pub(in crate::settings) fn rows() -> impl Iterator<Item = String> {
    let mut all = Vec::new();
    add(&ROOT, "", &mut all);
    all.into_iter()
}

fn add(form: &Form, before: &str, rows: &mut Vec<String>) {
    for field in form.fields() {
        let key = format!("{before}{}", field.key);
        rows.push(format!("| `{key}` | {} | {} |\n", kind(&field.form), what(field, &key)));
        match field.form {
            // An override's other keys are already listed.
            Form::Patches(of) => {
                for field in of.fields().filter(|field| matches!(field.key, "nodes" | "nodeSelector")) {
                    rows.push(format!("| `{key}[].{}` | {} | {} |\n", field.key, kind(&field.form), what(field, &key)));
                }
            }
            Form::List { of, .. } => {
                let of = if let Form::TextOr(mapping) = of { mapping } else { of };
                add(of, &format!("{key}[]."), rows);
            }
            // These keys are listed under the peers.
            Form::Keys(_) if field.key == "peerDefaults" => {}
            of => add(&of, &format!("{key}."), rows),
        }
    }
}

fn kind(form: &Form) -> String {
    match form {
        Form::Switch => "boolean".to_owned(),
        Form::Number { from, to } => format!("{from} to {to}"),
        Form::NumberOr { from, to, word } => format!("{from} to {to}, or `{word}`"),
        Form::Text | Form::Secret => "text".to_owned(),
        Form::Word(words) => words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", "),
        Form::List { .. } | Form::Patches(_) => "list".to_owned(),
        Form::TextOr(_) => "text, or a mapping".to_owned(),
        Form::Keys(_) | Form::Labels => "mapping".to_owned(),
    }
}

/// The key's description, or the name of its equivalent option.
fn what(field: &Field, path: &str) -> String {
    match field.target {
        _ if !field.help.is_empty() => field.help.to_owned(),
        Target::Option(name) if named(name).is_some_and(|spec| !spec.is_flag) => format!("`{name}`"),
        Target::Option(flag) => format!("`--{flag}`"),
        Target::Setting(name) if path.starts_with("vips[]") => format!("`{name}` of `--vipOptions`"),
        Target::Setting(name) => format!("`{name}` of `--bgpPeerOptions`"),
        Target::Own => String::new(),
    }
}
