//! The tables of `docs/configuration.md` and of `vipcast reference compatibility`, from the table of options.
//!
//! The page is compiled in. `vipcast reference` prints it with its tables regenerated and its prose unchanged.

use std::ops::Range;

use super::file;
use super::option_keys::{KEYS, Key};
use super::options::{Group, Kind, KubeVipVersions, Mode, OPTIONS, Spec, Support};

/// A generated table, and the heading under which it stands.
struct Section {
    heading: String,
    /// Empty if there are no rows.
    table: String,
}

impl Section {
    fn new(heading: String, columns: &[&str], rows: impl Iterator<Item = String>) -> Self {
        let rows: String = rows.collect();
        if rows.is_empty() {
            return Self { heading, table: rows };
        }
        let header = columns.join(" | ");
        let rule = "---|".repeat(columns.len());
        Self { heading, table: format!("| {header} |\n|{rule}\n{rows}") }
    }
}

/// The page `docs/configuration.md`.
#[must_use]
pub fn reference() -> String {
    let supported = Group::ALL.into_iter().filter(|group| *group != Group::KubeVip);
    let mut sections = Vec::from_iter(supported.map(group_section));
    sections.push(Section::new(
        "## Per-peer and per-VIP options".to_owned(),
        &["key and value", "file key", "applies to", "description"],
        KEYS.iter().map(key_row),
    ));
    sections.push(Section::new("### vipcast's format".to_owned(), &["key", "value", "description"], file::rows()));
    replace_tables(include_str!("../../docs/configuration.md"), &sections)
}

fn group_section(group: Group) -> Section {
    let specs = OPTIONS.iter().copied().filter(|spec| spec.group == group && spec.is_shown());
    let columns = ["flag and variable", "file key", "default", "description"];
    Section::new(format!("## {}", group.title()), &columns, specs.map(option_row))
}

/// How vipcast treats kube-vip's options, as a Markdown page.
#[must_use]
pub fn compatibility() -> String {
    let mut sections = vec![supported_section()];
    sections.extend(Mode::ALL.map(unsupported_mode_section));
    sections.extend([
        compatibility_section("Built-in behaviour", |spec| matches!(spec.support, Support::BuiltIn(_))),
        compatibility_section("Ignored options", |spec| matches!(spec.support, Support::Ignored(_))),
    ]);
    replace_tables("# The options of kube-vip\n", &sections)
}

/// The supported options of kube-vip about which there is more to say than `docs/configuration.md` does.
fn supported_section() -> Section {
    let specs = OPTIONS.iter().copied().filter(|spec| spec.is_supported() && !spec.is_extension());
    let specs = specs.filter(|spec| !spec.differs.is_empty() || !spec.local.is_empty());
    let rows = specs.map(|spec| format!("| {} | {} |\n", names(spec), spec.differs));
    Section::new("## Supported options".to_owned(), &["flag", "variable", "difference from kube-vip"], rows)
}

fn unsupported_mode_section(mode: Mode) -> Section {
    let title = format!("Not supported: {}", mode.title());
    compatibility_section(&title, |spec| {
        spec.support == Support::EnablesUnsupported(mode) || spec.support == Support::ConfiguresUnsupported(mode)
    })
}

fn compatibility_section(title: &str, includes: impl Fn(&Spec) -> bool) -> Section {
    let specs = OPTIONS.iter().copied().filter(|spec| includes(spec));
    let columns = ["flag", "variable", "kube-vip", "purpose", "in vipcast"];
    Section::new(format!("## {title}"), &columns, specs.map(compatibility_row))
}

/// Replaces the first table under each heading, and keeps the handwritten text around it.
fn replace_tables(page: &str, sections: &[Section]) -> String {
    let mut page = page.to_owned();
    for Section { heading, table } in sections {
        if table.is_empty() {
            continue;
        }
        match find_table(&page, heading) {
            Some(range) => page.replace_range(range, table),
            // A missing section is appended.
            None => page.push_str(&format!("\n{heading}\n\n{table}")),
        }
    }
    page
}

/// The bytes of the first table after `heading`.
fn find_table(page: &str, heading: &str) -> Option<Range<usize>> {
    let heading_start = page.find(&format!("\n{heading}\n"))?;
    let line_break = page.get(heading_start..)?.find("\n|")?;
    let start = heading_start + line_break + "\n".len();

    let lines = page.get(start..)?.split_inclusive('\n');
    let length: usize = lines.take_while(|line| line.starts_with('|')).map(str::len).sum();
    Some(start..start + length)
}

fn key_row(key: &Key) -> String {
    let value = match key.implied_value {
        Some(_) => format!("[={}]", key.placeholder),
        None => format!("={}", key.placeholder),
    };
    let scope = if !key.for_peers {
        "VIP"
    } else if key.for_vips {
        "peer, VIP"
    } else {
        "peer"
    };
    format!("| `{}{value}` | {} | {scope} | {} |\n", key.name, file::key_of_setting(key.name), key.help)
}

fn option_row(spec: &Spec) -> String {
    let mut names = if spec.is_flag { global_flags(spec, &placeholder(spec)) } else { Vec::new() };
    names.extend(spec.variables.iter().map(ToString::to_string));
    let default = if spec.default.is_empty() { String::new() } else { format_as_code(&[spec.default]) };
    format!("| {} | {} | {default} | {} |\n", format_as_code(&names), file::key_of(spec), spec.help)
}

/// What follows the flag on the command line.
fn placeholder(spec: &Spec) -> String {
    if spec.kind == Kind::Switch { String::new() } else { format!(" {}", spec.value) }
}

/// The shorthand, the flag with its `placeholder`, and the aliases.
fn global_flags(spec: &Spec, placeholder: &str) -> Vec<String> {
    let mut flags = Vec::from_iter(spec.short.map(|letter| format!("-{letter}")));
    flags.push(format!("--{}{placeholder}", spec.flag));
    flags.extend(spec.aliases.iter().map(|alias| format!("--{alias}")));
    flags
}

/// The global spellings, and those that only one subcommand accepts.
fn all_flags(spec: &Spec) -> Vec<String> {
    let mut flags = if spec.is_flag { global_flags(spec, "") } else { Vec::new() };
    for (command, spelling) in spec.local {
        let dashes = if spelling.len() == 1 { "-" } else { "--" };
        flags.push(format!("{command} {dashes}{spelling}"));
    }
    flags
}

/// Formats each item as Markdown code in a table, where a bar would end the cell.
fn format_as_code(items: &[impl AsRef<str>]) -> String {
    let spans: Vec<String> = items.iter().map(|item| format!("`{}`", item.as_ref())).collect();
    spans.join(" ").replace('|', "\\|")
}

/// An option's row in the compatibility table.
fn compatibility_row(spec: &Spec) -> String {
    format!("| {} | {} | {} | {} |\n", names(spec), versions(spec), spec.help, support_status(spec))
}

/// The cells with an option's flags and its variables.
fn names(spec: &Spec) -> String {
    format!("{} | {}", format_as_code(&all_flags(spec)), format_as_code(spec.variables))
}

/// The versions of kube-vip that have an option.
fn versions(spec: &Spec) -> String {
    match spec.kube_vip_versions {
        KubeVipVersions::Extension => "–".to_owned(),
        // The first version is unknown.
        KubeVipVersions::Since("") => "in v1.2.3".to_owned(),
        KubeVipVersions::Since(first) => format!("since {first}"),
        KubeVipVersions::Between(first, last) => format!("{first} to {last}"),
    }
}

/// The option's support status and differences from kube-vip.
fn support_status(spec: &Spec) -> String {
    let status = match spec.support {
        // The heading of the section already gives the status.
        Support::Supported | Support::ConfiguresUnsupported(_) => "",
        Support::EnablesUnsupported(_) => "**rejected if enabled**",
        Support::BuiltIn(explanation) | Support::Ignored(explanation) => explanation,
    };
    let mut parts = vec![status, spec.differs];
    parts.retain(|part| !part.is_empty());
    parts.join("; ")
}
