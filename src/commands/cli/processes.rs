//! Finds the vipcast processes of this node. It can run one for the control plane and one for Services.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::args::{self, Action, DaemonArgs};
use crate::daemon::control::location::{self, SERVICES_SOCKET};
use vipcast_settings::options::CONTROL_SOCKET;

/// The value of `--controlSocket` that disables the socket.
pub(super) const SOCKET_OFF: &str = "off";

/// Whether `program` is the binary of the container image, which has it in the root directory.
pub(super) fn is_in_image(program: &OsStr) -> bool {
    Path::new(program).parent() == Some(Path::new("/"))
}

/// The control sockets of the node's other processes. There are none for a socket outside the default directory, whose
/// neighbours may belong to anything.
pub(super) fn other_sockets(own: &Path) -> Vec<PathBuf> {
    if own.parent() != Path::new(CONTROL_SOCKET.default).parent() {
        return Vec::new();
    }
    let default_sockets = [CONTROL_SOCKET.default, SERVICES_SOCKET].map(PathBuf::from);
    sockets_beside(own, &default_sockets)
}

/// The other sockets in the directory of `own`, and those of `default_sockets` that exist. A daemon that cannot use
/// that directory puts its socket in a fallback location, which [`location::find`] knows.
fn sockets_beside(own: &Path, default_sockets: &[PathBuf]) -> Vec<PathBuf> {
    let mut sockets: BTreeSet<PathBuf> = own.parent().into_iter().flat_map(entries).collect();
    sockets.retain(|path| path.extension().is_some_and(|extension| extension == "sock"));
    sockets.extend(default_sockets.iter().filter(|path| location::find(path).exists()).cloned());
    sockets.remove(own);
    sockets.into_iter().collect()
}

/// The command line of the daemon that runs in this container, if there is exactly one. `proc` is the mount point of
/// procfs.
pub(super) fn daemon_in_container(proc: &Path) -> Option<DaemonArgs> {
    // The pod may share its process namespace with the host, but never its mount namespace.
    let own_namespace = fs::read_link(proc.join("self/ns/mnt")).ok()?;
    let processes = entries(proc).filter(|process| is_in_mount_namespace(process, &own_namespace));
    let mut daemons = processes.filter_map(|process| daemon_args(&process));
    let daemon = daemons.next()?;
    let is_ambiguous = daemons.next().is_some();
    if is_ambiguous { None } else { Some(daemon) }
}

fn is_in_mount_namespace(process: &Path, namespace: &Path) -> bool {
    fs::read_link(process.join("ns/mnt")).is_ok_and(|link| link == namespace)
}

/// The command line of the process with this procfs directory, if it is a vipcast daemon.
fn daemon_args(process: &Path) -> Option<DaemonArgs> {
    // The daemon sets this name, whatever its binary is called.
    if fs::read(process.join("comm")).ok()? != b"vipcast\n" {
        return None;
    }
    let line = fs::read(process.join("cmdline")).ok()?;
    let arguments = line.strip_suffix(b"\0")?.split(|byte| *byte == 0);
    match args::parse(arguments.map(|argument| OsStr::from_bytes(argument).to_owned())) {
        Ok(Action::Run(daemon)) => Some(daemon),
        Ok(_) | Err(_) => None,
    }
}

/// The paths in a directory. Empty if it cannot be read.
fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    entries.filter_map(Result::ok).map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::testing::Dir;

    #[test]
    fn only_other_sockets_in_the_default_directory_are_found() {
        let dir = Dir::new("sockets");
        for name in ["vipcast.sock", "services.sock", "more.sock", "vipcast.drained", "more.7.new"] {
            fs::write(dir.0.join(name), "").unwrap();
        }
        let own = dir.0.join("vipcast.sock");
        let default_sockets = [dir.0.join("services.sock"), dir.0.join("absent.sock")];
        assert_eq!(sockets_beside(&own, &default_sockets), [dir.0.join("more.sock"), dir.0.join("services.sock")]);
        assert_eq!(other_sockets(&own), Vec::<PathBuf>::new());
    }

    #[test]
    fn the_daemon_of_this_container_is_found_among_other_processes() {
        let proc = Dir::new("proc");
        let add_process = |pid: &str, namespace: &str, name: &str, line: &str| {
            let process = proc.0.join(pid);
            fs::create_dir_all(process.join("ns")).unwrap();
            std::os::unix::fs::symlink(namespace, process.join("ns/mnt")).unwrap();
            fs::write(process.join("comm"), format!("{name}\n")).unwrap();
            fs::write(process.join("cmdline"), line.replace(' ', "\0") + "\0").unwrap();
        };
        let daemon_flags =
            || Some(daemon_in_container(&proc.0)?.flags.iter().map(|(spec, _)| spec.flag).collect::<Vec<_>>());

        // Neither `check` itself, a daemon in another container nor another program counts.
        add_process("self", "mnt:[1]", "vipcast", "/vipcast check");
        add_process("2", "mnt:[2]", "vipcast", "/kube-vip manager --services");
        add_process("3", "mnt:[1]", "other", "/other manager --bgp");
        assert_eq!(daemon_flags(), None);

        add_process("4", "mnt:[1]", "vipcast", "/kube-vip manager --arp");
        assert_eq!(daemon_flags(), Some(vec!["arp"]));

        // With two daemons, there is no way to choose.
        add_process("5", "mnt:[1]", "vipcast", "/kube-vip manager --table");
        assert_eq!(daemon_flags(), None);
    }

    #[test]
    fn the_image_is_recognised_by_the_program_path() {
        let programs = ["/vipcast", "/kube-vip", "vipcast", "./vipcast", "/usr/bin/vipcast"];
        assert_eq!(programs.map(|program| is_in_image(program.as_ref())), [true, true, false, false, false]);
    }
}
