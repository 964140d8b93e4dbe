//! The tables of `docs/configuration.md` and `docs/compatibility.md`, from the table of options.

use super::file;
use super::option_keys::{KEYS, Key};
use super::options::{Class, Group, Kind, Life, Mode, OPTIONS, Spec};

/// The page `docs/configuration.md`.
#[must_use]
pub fn reference() -> String {
    let groups = Group::ALL.map(|group| {
        let rows = OPTIONS.iter().filter(|spec| spec.group == group && spec.is_shown()).map(|spec| row(spec));
        (format!("## {}", group.title()), table("| flag | variable | default | description |", rows))
    });
    let keys = table("| key | value | applies to | description |", KEYS.iter().map(key_row));
    let file_keys = table("| key | value | description |", file::rows());
    let others = [("## Per-peer and per-VIP options", keys), ("### vipcast's format", file_keys)];
    let others = others.map(|(title, table)| (title.to_owned(), table));
    with_tables(include_str!("../../docs/configuration.md"), groups.into_iter().chain(others))
}

/// The page `docs/compatibility.md`.
#[must_use]
pub fn compatibility() -> String {
    let section = |title: &str, includes: &dyn Fn(&Spec) -> bool| {
        let rows = OPTIONS.iter().filter(|spec| includes(spec)).map(|spec| compatibility_row(spec));
        (format!("## {title}"), table("| flag | variable | kube-vip | purpose | in vipcast |", rows))
    };
    let supported = section("Supported options", &|spec| spec.class == Class::Works && spec.life != Life::Ours);
    let modes = Mode::ALL.map(|mode| {
        section(&format!("Not supported: {}", mode.title()), &|spec| {
            [Class::Turns(mode), Class::Of(mode)].contains(&spec.class)
        })
    });
    let others = [
        section("Built-in behaviour", &|spec| matches!(spec.class, Class::Anyway(_))),
        section("Ignored options", &|spec| matches!(spec.class, Class::Ignored(_))),
        section("vipcast extensions", &|spec| spec.life == Life::Ours),
    ];
    with_tables(include_str!("../../docs/compatibility.md"), [supported].into_iter().chain(modes).chain(others))
}

/// Replaces the first table under each heading.
fn with_tables(page: &str, tables: impl Iterator<Item = (String, String)>) -> String {
    let mut page = page.to_owned();
    for (title, table) in tables.filter(|(_, table)| !table.is_empty()) {
        let start = page.find(&format!("\n{title}\n")).and_then(|at| Some(at + page.get(at..)?.find("\n|")? + 1));
        match start {
            Some(start) => {
                let lines = page.get(start..).unwrap_or_default().split_inclusive('\n');
                let length: usize = lines.take_while(|line| line.starts_with('|')).map(str::len).sum();
                page.replace_range(start..start + length, &table);
            }
            // Append a missing section, for the author to move.
            None => page.push_str(&format!("\n{title}\n\n{table}")),
        }
    }
    page
}

/// A Markdown table, or an empty string if there are no rows.
fn table(head: &str, rows: impl Iterator<Item = String>) -> String {
    let rows: String = rows.collect();
    let line = "---|".repeat(head.matches('|').count() - 1);
    if rows.is_empty() { rows } else { format!("{head}\n|{line}\n{rows}") }
}

fn key_row(key: &Key) -> String {
    let value = match key.bare {
        Some(_) => format!("[={}]", key.value),
        None => format!("={}", key.value),
    };
    let scope = match (key.for_peers, key.for_vips) {
        (true, true) => "peer, VIP",
        (false, _) => "VIP",
        (true, false) => "peer",
    };
    format!("| `{}` | `{value}` | {scope} | {} |\n", key.name, key.help)
}

fn row(spec: &Spec) -> String {
    let short = spec.short.map(|letter| format!("`-{letter}` ")).unwrap_or_default();
    let value = if spec.kind == Kind::Switch { String::new() } else { format!(" {}", spec.value) };
    let aliases: String = spec.aliases.iter().map(|alias| format!(" `--{alias}`")).collect();
    let flag = if spec.is_flag { format!("{short}`--{}{value}`{aliases}", spec.flag) } else { String::new() };
    let default = if spec.default.is_empty() { String::new() } else { format!("`{}`", spec.default) };
    let variables = code(spec.variables);
    format!("| {flag} | {variables} | {default} | {} |\n", spec.help)
}

fn code(names: &[&str]) -> String {
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(" ")
}

/// An option's row in the compatibility table.
fn compatibility_row(spec: &Spec) -> String {
    let local = spec.local.iter().map(|(command, spelling)| {
        let dashes = if spelling.len() == 1 { "-" } else { "--" };
        format!(" `{command} {dashes}{spelling}`")
    });
    let flag = if spec.is_flag {
        let short = spec.short.map(|letter| format!("`-{letter}` ")).unwrap_or_default();
        let aliases = spec.aliases.iter().map(|alias| format!(" `--{alias}`"));
        format!("{short}`--{}`{}", spec.flag, aliases.chain(local).collect::<String>())
    } else {
        String::new()
    };
    let versions = match spec.life {
        Life::Ours => "–".to_owned(),
        Life::Since("") => "in v1.2.3".to_owned(),
        Life::Since(first) => format!("since {first}"),
        Life::Lived(first, last) => format!("{first} to {last}"),
    };
    format!("| {flag} | {} | {versions} | {} | {} |\n", code(spec.variables), spec.help, support_status(spec))
}

/// The option's support status and differences from kube-vip.
fn support_status(spec: &Spec) -> String {
    let status = match spec.class {
        Class::Works | Class::Of(_) => "",
        Class::Turns(_) => "**rejected if enabled**",
        Class::Anyway(how) | Class::Ignored(how) => how,
    };
    [status, spec.differs].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; ")
}
