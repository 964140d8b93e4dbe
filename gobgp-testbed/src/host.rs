//! A host: one network namespace and the processes in it.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;

use crate::json::Lookup as _;
use crate::process::Process;
use crate::run::{self, Run};

/// A network namespace with `lo` up. Dropping the last clone deletes the namespace and kills its processes.
#[derive(Debug, Clone)]
pub struct Host(Rc<Namespace>);

/// The state that the clones of a [`Host`] share. Dropping it deletes the network namespace.
#[derive(Debug)]
struct Namespace {
    name: String,
    namespace: String,
    /// The run's directory, which contains the host's files.
    dir: PathBuf,
}

impl Host {
    /// Creates the namespace `vc-<run>-<name>`.
    ///
    /// # Errors
    /// If the namespace cannot be created, for example without root.
    pub fn create(run: &Run, name: &str) -> Result<Self> {
        let namespace = run.namespace(name);
        capture(Command::new("ip").args(["netns", "add", &namespace]))?;
        let host = Self(Rc::new(Namespace { name: name.to_owned(), namespace, dir: run.dir().to_owned() }));
        host.ip("link set lo up")?;
        // Keep DNS lookups inside the namespace, regardless of the machine's name servers.
        host.write_etc("resolv.conf", "nameserver 127.0.0.1\n")?;
        Ok(host)
    }

    /// The short name, such as `n1` or `bird`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The name of its namespace, for `ip netns exec`.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.0.namespace
    }

    /// The path of one of this host's files in the run directory.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.dir.join(format!("{}-{name}", self.0.name))
    }

    /// A command that will run on this host.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.0.namespace]).arg(program);
        command
    }

    /// Sets `/etc/hosts` for programs on this host, including those that are already running.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn set_hosts_file(&self, lines: &str) -> Result<()> {
        self.write_etc("hosts", &format!("127.0.0.1 localhost\n{lines}"))
    }

    /// Replaces a file in `/etc` for the programs that are started on this host.
    pub(crate) fn write_etc(&self, name: &str, content: &str) -> Result<()> {
        let directory = Path::new(run::NETNS_FILES).join(self.namespace());
        fs::create_dir_all(&directory)?;
        Ok(fs::write(directory.join(name), content)?)
    }

    /// Runs a program on this host and returns its output.
    ///
    /// # Errors
    /// If the program is missing or fails. The error includes its output.
    pub fn exec(&self, program: impl AsRef<OsStr>, args: &[&str]) -> Result<String> {
        let mut command = Command::new(program);
        command.args(args);
        // A child inherits the thread's network namespace. `ip netns exec` would also mount /sys, which takes longer
        // than most commands.
        self.in_namespace(|| capture(&mut command))
    }

    /// Runs `ip` with these space-separated arguments.
    ///
    /// # Errors
    /// If `ip` fails.
    pub fn ip(&self, args: &str) -> Result<String> {
        self.exec("ip", &args.split_whitespace().collect::<Vec<_>>())
    }

    /// Applies sysctl settings of the form `name=value`.
    ///
    /// # Errors
    /// If a setting does not exist.
    pub fn sysctl(&self, settings: &[&str]) -> Result<()> {
        self.exec("sysctl", &[&["-qw"], settings].concat()).map(drop)
    }

    /// Loads nftables rules from a script.
    ///
    /// # Errors
    /// If `nft` rejects the script.
    pub fn nft(&self, script: &str) -> Result<()> {
        self.exec("nft", &[script]).map(drop)
    }

    /// Runs `work` on a thread in this network namespace. Sockets that it opens stay in the namespace.
    ///
    /// # Errors
    /// If the namespace cannot be entered or `work` fails.
    pub fn in_namespace<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let namespace = File::open(Path::new("/run/netns").join(&self.0.namespace))?;
        let result = thread::scope(|scope| {
            let worker = scope.spawn(|| {
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                    .context("failed to enter the namespace")?;
                work()
            });
            worker.join()
        });
        result.unwrap_or_else(|_| bail!("the thread in the namespace of {} panicked", self.0.name))
    }

    /// Starts a long-running program, with its output in `<host>-<name>.log` in the run directory.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn spawn(&self, name: &str, program: &Path, configure: impl FnOnce(&mut Command)) -> Result<Process> {
        let mut command = self.command(program);
        configure(&mut command);
        Process::spawn(&format!("{name} on {}", self.0.name), command, self.file(&format!("{name}.log")))
    }

    /// All addresses on a device.
    ///
    /// # Errors
    /// If there is no such device.
    pub fn addresses(&self, device: &str) -> Result<Vec<IpAddr>> {
        let output = self.ip(&format!("-j address show dev {device}"))?;
        let links: Value = serde_json::from_str(&output)?;

        let mut addresses = Vec::new();
        for info in links.items_at("/0/addr_info") {
            let Some(text) = info.get("local").and_then(Value::as_str) else { continue };
            addresses.push(text.parse().with_context(|| format!("ip printed an invalid address {text:?}"))?);
        }
        Ok(addresses)
    }

    /// Checks that the device has the address.
    ///
    /// # Errors
    /// If it does not.
    pub fn expect_bound(&self, device: &str, address: IpAddr) -> Result<()> {
        let addresses = self.addresses(device)?;
        ensure!(addresses.contains(&address), "{device} of {} has {addresses:?}", self.name());
        Ok(())
    }

    /// The remaining lifetime of an address, or `None` if it is permanent.
    ///
    /// # Errors
    /// If the device does not have it.
    pub fn lifetime(&self, device: &str, address: IpAddr) -> Result<Option<Duration>> {
        let output = self.ip(&format!("-o address show dev {device} to {address}"))?;
        let mut words = output.split_whitespace().skip_while(|word| *word != "valid_lft");
        let lifetime = words.nth(1).with_context(|| format!("{device} of {} lacks {address}", self.name()))?;
        let Some(seconds) = lifetime.strip_suffix("sec") else { return Ok(None) };
        Ok(Some(Duration::from_secs(seconds.parse()?)))
    }

    /// Checks that the device does not have the address.
    ///
    /// # Errors
    /// If it does.
    pub fn expect_unbound(&self, device: &str, address: IpAddr) -> Result<()> {
        let addresses = self.addresses(device)?;
        ensure!(!addresses.contains(&address), "{device} of {} has {addresses:?}", self.name());
        Ok(())
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // `testbed clean` removes whatever this leaves behind.
        let _ = run::remove_namespace(&self.namespace);
    }
}

/// Runs a command to completion and returns its standard output.
///
/// # Errors
/// If the command cannot be started or fails. The error ends with its standard error, which usually has the cause.
pub fn capture(command: &mut Command) -> Result<String> {
    let Output { status, stdout, stderr } = command.output().with_context(|| format!("failed to run {command:?}"))?;
    if !status.success() {
        let output = [stdout, stderr].concat();
        bail!("{command:?} failed ({status}): {}", String::from_utf8_lossy(&output).trim());
    }
    Ok(String::from_utf8(stdout)?)
}
