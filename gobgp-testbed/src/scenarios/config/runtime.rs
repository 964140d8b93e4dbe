//! The process environment: a stalled log reader, a read-only file system, and systemd during a failed start.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::Path;

use anyhow::{Result, ensure};
use rustix::fs::{CWD, FileType, Mode, OFlags};
use rustix::process::Signal;

use crate::events::event;
use crate::expect::wait_equal;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::paths;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

/// Runs a command as root, but subject to file permissions, as in the generated pods.
const CONFINED: [&str; 2] = ["setpriv", "--bounding-set=-dac_override,-dac_read_search,-fowner"];

/// Starts vipcast on node 1 after the shell commands in `prelude`, which run in the process's own mount namespace. The
/// shell then replaces itself with the command in `$0` and `$@`.
fn start_after(site: &Site, prelude: &str, spec: &VipcastSpec) -> Result<Process> {
    let vipcast = paths::vipcast()?;
    site.node(1)?.spawn("vipcast", Path::new("/bin/sh"), |command| {
        command.args(["-ec", &format!("{prelude}; exec \"$0\" \"$@\"")]).args(CONFINED).arg(vipcast).args(spec.args());
    })
}

/// Runs a control command in the daemon's mount namespace, as `kubectl exec` does.
fn run_control_command(site: &Site, daemon: &Process, socket: &Path, command: &str) -> Result<String> {
    let pid = daemon.pid().to_string();
    let program = paths::vipcast()?;
    let vipcast = program.to_string_lossy();
    let socket = socket.to_string_lossy();
    let args = [&["--mount", "--target", &pid][..], &CONFINED, &[&vipcast, command, "--controlSocket", &socket]];
    site.node(1)?.exec("nsenter", &args.concat())
}

/// Waits until the router has the route of node 1, and no other.
fn wait_advertised(router: &Router) -> Result<()> {
    wait_equal(router, &[1])
}

/// Nothing reads the log, so every write to it would block.
pub(super) fn full_pipe(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let path = site.node(1)?.file("full.fifo");
    let socket = site.node(1)?.file("full.sock");

    // Fill a named pipe, and keep it open without reading. A write fails once the pipe is full.
    rustix::fs::mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0)?;
    let mut pipe = File::from(rustix::fs::open(&path, OFlags::RDWR | OFlags::NONBLOCK, Mode::empty())?);
    while pipe.write(&[b'x'; 4096]).is_ok() {}

    let spec = site.spec(1, &[&bird]).flag("controlSocket", socket.display());
    // The shell redirects its output to the pipe, and removes the name, which is no longer needed.
    let redirection = format!("exec >{0} 2>&1; rm {0}", path.display());
    let vipcast = start_after(site, &redirection, &spec)?;
    wait_advertised(&bird)?;
    wait::until("the control socket", TIMEOUT, || run_control_command(site, &vipcast, &socket, "status"))?;

    // SIGUSR1 prints the status on stdout. The blocked write must delay neither the drain nor the exit.
    vipcast.signal(Signal::USR1)?;
    run_control_command(site, &vipcast, &socket, "drain")?;
    bird.wait_gone(PREFIX, None, TIMEOUT)?;
    vipcast.terminate(TIMEOUT)
}

/// The socket cannot be created, whether its directory exists or not. The control commands must work nevertheless.
pub(super) fn read_only(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let directory = site.node(1)?.file("read-only");
    fs::create_dir_all(&directory)?;
    // An earlier process with more privileges has left its socket.
    let stale = directory.join("stale.sock");
    let _ = fs::remove_file(&stale);
    drop(UnixListener::bind(&stale)?);

    for (restriction, name) in [
        ("mount -t tmpfs -o ro none", "missing/vipcast.sock"),
        ("mount -t tmpfs -o ro none", "vipcast.sock"),
        ("mount -t tmpfs -o nr_inodes=1 none", "vipcast.sock"),
        ("mount -t tmpfs -o uid=65534,mode=755 none", "missing/vipcast.sock"),
        ("mount -t tmpfs -o uid=65534,mode=755 none", "vipcast.sock"),
        ("mount -t tmpfs -o uid=65534,mode=700 none", "vipcast.sock"),
        ("chown 65534", "stale.sock"),
        ("chown -R 65534", "stale.sock"),
    ] {
        let prelude = format!("{restriction} {}", directory.display());
        let socket = directory.join(name);
        let spec = site.spec(1, &[&bird]).flag("controlSocket", socket.display());
        let vipcast = start_after(site, &prelude, &spec)?;
        wait_advertised(&bird)?;
        wait::until("the control socket", TIMEOUT, || run_control_command(site, &vipcast, &socket, "status"))?;

        run_control_command(site, &vipcast, &socket, "drain")?;
        bird.wait_gone(PREFIX, None, TIMEOUT)?;
        run_control_command(site, &vipcast, &socket, "undrain")?;
        wait_advertised(&bird)?;
        vipcast.terminate(TIMEOUT)?;
    }
    Ok(())
}

/// A start that fails after the configuration was accepted must not have reported readiness.
pub(super) fn failed_start(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let path = site.node(1)?.file("failed-start.sock");
    let systemd = UnixDatagram::bind(&path)?;
    systemd.set_nonblocking(true)?;

    // The key file is read late in start-up, after the configuration has been accepted.
    let spec = site.spec(1, &[&bird]).member_election(1).flag("memberKeyFile", "/nonexistent");
    let vipcast = site.vipcast(1, &spec.env("NOTIFY_SOCKET", path.display()))?;

    let status = vipcast.wait_exit(TIMEOUT)?;
    fs::remove_file(&path)?;
    ensure!(status.code() == Some(1), "expected exit code 1, found {status}");
    vipcast.wait_log(&event("fatal").mentions("/nonexistent"), TIMEOUT)?;

    // No datagram may be waiting.
    let notification = systemd.recv(&mut [0; 64]).map_err(|error| error.kind());
    ensure!(notification == Err(ErrorKind::WouldBlock), "systemd was notified: {notification:?}");
    Ok(())
}
