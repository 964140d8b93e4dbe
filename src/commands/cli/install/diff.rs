//! Describes a change field by field, without secrets. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::change::Change;
use super::pod::{Pod, items_at, text_at};
use vipcast_base::text::escape;
use vipcast_settings::options::{HIDDEN, Spec, named, without_secrets};

/// A part of a pod, in the order of the output.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Field<'a> {
    Variable(&'a str),
    Container(&'a str),
    Mount(&'a str),
    Volume(&'a str),
    /// A field of `metadata` or `spec`.
    Pod(&'a str, &'a str),
}

fn fields(pod: &Pod) -> BTreeMap<Field<'_>, &Value> {
    let mut fields = BTreeMap::new();
    for section in ["metadata", "spec"] {
        let entries = pod.frame.get(section).and_then(Value::as_object).into_iter().flatten();
        fields.extend(entries.map(|(key, value)| (Field::Pod(section, key), value)));
    }
    fields.extend(pod.container.as_object().into_iter().flatten().map(|(key, value)| (Field::Container(key), value)));

    // The order of these lists does not matter.
    for list in [Field::Container("env"), Field::Container("volumeMounts"), Field::Pod("spec", "volumes")] {
        fields.remove(&list);
    }
    for variable in items_at(&pod.container, "/env") {
        fields.insert(Field::Variable(text_at(variable, "/name")), variable);
    }
    for mount in items_at(&pod.container, "/volumeMounts") {
        fields.insert(Field::Mount(text_at(mount, "/mountPath")), mount);
    }
    for volume in items_at(&pod.frame, "/spec/volumes") {
        fields.insert(Field::Volume(text_at(volume, "/name")), volume);
    }
    fields
}

/// Whether two pods differ only in the order of their variables and mounts.
pub(super) fn is_equivalent(a: &Pod, b: &Pod) -> bool {
    fields(a) == fields(b)
}

/// The changed files, and the changed fields of the pod.
pub(super) fn describe(change: &Change) -> String {
    let mut lines = Vec::new();
    for (path, content) in &change.files {
        let action = if content.is_some() { "write" } else { "remove" };
        lines.push(format!("{action} {}", path.display()));
        if *path == change.manifest {
            lines.extend(describe_pod(change.before.as_ref(), &change.after));
        }
    }
    lines.extend(change.notes.iter().map(|note| format!("note: {note}")));
    lines.iter().map(|line| escape(line) + "\n").collect()
}

/// Of a first pod, only the options and the image are of interest.
pub(super) fn describe_pod(before: Option<&Pod>, after: &Pod) -> Vec<String> {
    let old = before.map(fields).unwrap_or_default();
    let mut new = fields(after);
    if before.is_none() {
        new.retain(|field, _| matches!(field, Field::Variable(_) | Field::Container("args" | "image")));
    }

    let mut lines = Vec::new();
    let all: BTreeSet<&Field<'_>> = old.keys().chain(new.keys()).collect();
    for field in all.into_iter().filter(|field| old.get(field) != new.get(field)) {
        lines.extend(old.get(field).map(|value| format!("  - {}", show(*field, value))));
        lines.extend(new.get(field).map(|value| format!("  + {}", show(*field, value))));
    }
    lines
}

fn show(field: Field<'_>, value: &Value) -> String {
    let plain = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match field {
        Field::Variable(name) => match value.get("valueFrom") {
            Some(source) => format!("{name}: {source}"),
            None => format!("{name}: {}", show_option(named(name), text_at(value, "/value"))),
        },
        Field::Container(key @ ("args" | "command")) => {
            let words = items_at(value, "").iter().map(|word| show_argument(word.as_str().unwrap_or_default()));
            format!("{key}: {}", Vec::from_iter(words).join(" "))
        }
        Field::Container(key) => format!("{key}: {plain}"),
        Field::Mount(path) => format!("mount {path}: volume {}", text_at(value, "/name")),
        Field::Volume(name) => format!("volume {name}: {}", text_at(value, "/hostPath/path")),
        Field::Pod(section, key @ ("containers" | "initContainers")) => format!("{section}.{key}: {HIDDEN}"),
        Field::Pod(section, key) => format!("{section}.{key}: {plain}"),
    }
}

/// Any value of an unknown option may be a secret.
fn show_option(spec: Option<&Spec>, text: &str) -> String {
    spec.map_or_else(|| HIDDEN.to_owned(), |spec| without_secrets(spec, text))
}

/// A word that is neither a subcommand nor a known flag may be the value of a secret one.
fn show_argument(word: &str) -> String {
    if ["manager", "start", "service"].contains(&word) {
        return word.to_owned();
    }
    let (flag, value) = word.split_once('=').map_or((word, None), |(flag, value)| (flag, Some(value)));
    match (flag.strip_prefix("--").and_then(named), value) {
        (Some(spec), Some(value)) => format!("{flag}={}", show_option(Some(spec), value)),
        (Some(_), None) => flag.to_owned(),
        (None, _) => HIDDEN.to_owned(),
    }
}
