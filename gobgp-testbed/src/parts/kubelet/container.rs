//! Renders the shell commands that stand in for a container runtime: the root file system, bind mounts and capabilities.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::host::capture;
use crate::json::Lookup as _;
use crate::paths;

/// The host paths that a container sees in addition to its volumes.
const SYSTEM_DIRS: [&str; 3] = ["proc", "sys", "dev"];
/// The program that drops capabilities inside the container.
const SETPRIV: &str = "/usr/bin/setpriv";

/// A bind mount into the container.
pub(super) struct Mount {
    /// The path on the host.
    pub source: PathBuf,
    /// The absolute path in the container.
    pub target: String,
    pub read_only: bool,
}

/// The shell commands that stand in for the image: they fill a tmpfs at `root`, and make it the working directory.
pub(super) fn image_commands(spec: &Value, root: &Path) -> Result<Vec<String>> {
    let mut lines = vec![format!("mount -t tmpfs none {root:?}"), format!("cd {root:?}")];
    for dir in SYSTEM_DIRS {
        lines.push(format!("mkdir {dir}; mount --rbind /{dir} {dir}"));
    }

    let binary = paths::vipcast()?;
    // The test build is dynamically linked, and `setpriv` runs inside the container, so both need their libraries.
    let files = [libraries(&binary), libraries(Path::new(SETPRIV)), vec![SETPRIV.to_owned()]].concat();
    for file in BTreeSet::from_iter(files) {
        lines.push(bind_mount_commands(&Mount { source: PathBuf::from(&file), target: file, read_only: true }));
    }

    // As in the image, the binary has both names. A bind mount of a file needs an existing file as its target.
    lines.push("mkdir -p etc; touch vipcast kube-vip".to_owned());
    lines.push(format!("printf %s {} > etc/hosts", shell_quote(&hosts_file(spec))));
    lines.extend(["vipcast", "kube-vip"].map(|name| format!("mount --bind {binary:?} {name}")));

    // The testbed's kubeconfigs refer to the certificates in the run directory by path.
    let run_dir = root.parent().context("the container's root has no parent directory")?;
    lines.push(format!("mkdir -p .{run_dir:?}; mount --bind {run_dir:?} .{run_dir:?}"));
    Ok(lines)
}

/// The container's quoted command and arguments. Without a command, the image's entry point runs.
pub(super) fn command_line(container: &Value) -> Result<String> {
    let mut args = match container.get("command") {
        Some(Value::Array(command)) => command.clone(),
        _ => vec![Value::from("/kube-vip")],
    };
    args.extend_from_slice(container.items_at("/args"));

    let mut quoted_args = Vec::new();
    for arg in &args {
        let text = arg.as_str().context("an argument is not a string")?;
        quoted_args.push(shell_quote(text));
    }
    Ok(quoted_args.join(" "))
}

/// The pod's `/etc/hosts`, with its host aliases.
fn hosts_file(spec: &Value) -> String {
    let mut text = "127.0.0.1 localhost\n::1 localhost\n".to_owned();
    for alias in spec.items_at("/hostAliases") {
        text += &format!("{} {}\n", alias.text_at("/ip"), alias.text_at("/hostnames/0"));
    }
    text
}

/// The shared libraries of a dynamically linked program, such as the test build.
pub(in crate::parts) fn libraries(program: &Path) -> Vec<String> {
    // `ldd` fails for a static program.
    let output = capture(Command::new("ldd").arg(program)).unwrap_or_default();
    output.split_whitespace().filter(|token| token.starts_with('/')).map(str::to_owned).collect()
}

/// Quotes a text as one word for a POSIX shell.
pub(super) fn shell_quote(arg: &str) -> String {
    format!("'{}'", arg.replace('\'', r"'\''"))
}

/// The shell commands for one mount, which must run in the container's root directory.
pub(super) fn bind_mount_commands(mount: &Mount) -> String {
    let Mount { source, target, read_only } = mount;
    let target = shell_quote(&format!(".{target}"));
    let create = if source.is_dir() {
        format!("mkdir -p {target}")
    } else {
        format!("mkdir -p \"$(dirname {target})\"; touch {target}")
    };
    let remount = if *read_only { format!("; mount -o remount,bind,ro {target}") } else { String::new() };
    format!("{create}; mount --bind {source:?} {target}{remount}")
}

/// The command prefix that drops all capabilities except those in the manifest. It is empty for a privileged container.
pub(super) fn setpriv_command(container: &Value) -> String {
    if container.is_true_at("/securityContext/privileged") {
        return String::new();
    }

    let added_capabilities = container.items_at("/securityContext/capabilities/add");
    let mut capability_set = "-all".to_owned();
    for name in added_capabilities.iter().filter_map(Value::as_str) {
        capability_set += &format!(",+{}", name.to_lowercase());
    }
    format!("{SETPRIV} --bounding-set={capability_set} --inh-caps={capability_set} --no-new-privs")
}
