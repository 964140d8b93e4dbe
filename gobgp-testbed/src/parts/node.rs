//! A kubeadm node with containerd, a kubelet, and isolated files, processes and cgroups.

mod images;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::host::{Host, capture};
use crate::process::{Log, Process};
use crate::{paths, wait};

pub use images::{
    BUSYBOX, KUBE_VIP_RELEASE, Terminal, busybox_image, import, kube_vip_image, kube_vip_release_image,
    kubernetes_images, kubernetes_images_with_iptables, run_kube_vip_image, vipcast_image,
};

/// The name of the directory that stores a node's changes to `/etc`, `/opt` and `/var`.
const DIRECTORY: &str = "machine";
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The kubeadm flag that skips its system check, which requires cgroup v2. Not every test machine has that.
pub const PREFLIGHT: &str = "--ignore-preflight-errors=SystemVerification";

/// A running node. Dropping it stops all of its processes.
#[derive(Debug)]
pub struct Node {
    /// The parent of the node's init process.
    unshare: Process,
    /// The `PATH` of all commands on the node.
    path: String,
}

impl Node {
    /// Starts a node in a host's network namespace, with these lines in `/etc/hosts`, and waits for containerd.
    ///
    /// # Errors
    /// If containerd is missing or does not start.
    pub fn start(host: &Host, hosts_lines: &str) -> Result<Self> {
        let dir = host.file(DIRECTORY);
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(&dir)?;

        fs::write(dir.join("hosts"), format!("127.0.0.1 localhost\n{hosts_lines}"))?;
        fs::write(dir.join("node.sh"), include_str!("node.sh"))?;
        for (name, script) in
            [("systemctl", include_str!("systemctl.sh")), ("vipcast-check", include_str!("vipcast-check.sh"))]
        {
            fs::write(dir.join(name), script)?;
            fs::set_permissions(dir.join(name), Permissions::from_mode(0o755))?;
        }

        // The node's commands find the stand-ins first, and then the programs under test.
        let kubernetes = paths::kubernetes("kubelet")?;
        let vipcast = paths::vipcast()?;
        let kubernetes_dir = kubernetes.parent().unwrap_or(Path::new("/")).display();
        let vipcast_dir = vipcast.parent().unwrap_or(Path::new("/")).display();
        let path = format!("{}:{kubernetes_dir}:{vipcast_dir}:{}", dir.display(), paths::SYSTEM_PATH);

        // `node.sh` becomes the init process of new mount, PID and UTS namespaces, in the host's network namespace.
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", host.namespace())).arg("unshare");
        command.args(["--mount", "--pid", "--uts", "--fork", "--kill-child", "--mount-proc", "sh"]);
        command.arg(dir.join("node.sh")).arg(&dir).args([host.name(), host.namespace()]).env("PATH", &path);
        let unshare = Process::spawn(&format!("machine {}", host.name()), command, host.file("machine.log"))?;

        let node = Self { unshare, path };
        wait::until("containerd", START_TIMEOUT, || {
            node.unshare.alive()?;
            node.run("ctr version")
        })?;

        // The manual runs its scripts from a checkout, and from their copies on a node.
        let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples");
        node.run(&format!("mkdir -p docs; cp -r {} docs; cp docs/examples/*.sh .", examples.display()))?;
        Ok(node)
    }

    /// Runs shell commands as root and returns their output. `sudo` only runs its arguments.
    ///
    /// # Errors
    /// If a command fails. The error includes the output.
    pub fn run(&self, commands: &str) -> Result<String> {
        // The node's init process is the only child of `unshare`. The command joins its namespaces.
        let pid = self.unshare.pid();
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
        let init = children.split_whitespace().next().context("the node has no init process yet")?;

        let mut command = Command::new("nsenter");
        command.args(["--target", init, "--mount", "--net", "--pid", "--uts", "sh", "-euc"]);
        command.arg(format!("cd; sudo() {{ \"$@\"; }}; {commands}")).env_clear().env("PATH", &self.path);
        capture(command.env("HOME", "/var/home").env("KUBECONFIG", "/etc/kubernetes/admin.conf"))
    }

    /// Writes a text file on the node.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write(&self, path: &str, text: &str) -> Result<()> {
        self.run(&format!("cat >{path} <<'EOF'\n{text}\nEOF")).map(drop)
    }

    /// Kills all processes at once.
    pub fn power_off(&self) {
        self.unshare.kill();
    }
}

/// The logs of the vipcast containers and the vipcast service of the last node on `host`, which need not be running.
#[must_use]
pub fn vipcast_logs(host: &Host) -> Vec<Log> {
    let mut find = Command::new("find");
    find.arg(host.file(DIRECTORY).join("var/log"));
    find.args(["-type", "f", "(", "-path", "*/kube-vip/*.log", "-o", "-name", "vipcast.log", ")"]);
    // The directory exists only after the node has written a log.
    let paths = capture(&mut find).unwrap_or_default();
    paths.lines().map(|path| Log::at(path.into())).collect()
}
