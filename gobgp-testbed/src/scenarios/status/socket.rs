//! Ownership, permissions and robustness of the control socket.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::process::Command;

use anyhow::{Result, ensure};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
use serde_json::json;

use crate::events::event;
use crate::expect::{SessionWatch, external, print_timing, wait_paths};
use crate::lab::{VIP, node_address};
use crate::parts::router::{BgpPath, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::support::control::{CommandOutput, Control, NODE, OTHER_NODE};
use crate::support::status_document::vip;
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// The number of idle connections that `bad_clients` attempts.
const IDLE_CONNECTIONS: usize = 200;

fn expect_output(output: CommandOutput, expected: &CommandOutput) -> Result<()> {
    ensure!(output == *expected, "{output:?} instead of {expected:?}");
    Ok(())
}

/// Covers a missing socket, an unprivileged user, a socket in use, a stale socket and a frozen process.
pub(super) fn availability(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = site.node(NODE)?.clone();
    let control = Control::of(&node);

    // A process that an earlier scenario killed may have left its socket behind.
    let _ = std::fs::remove_file(&control.socket);
    let path = control.socket.display().to_string();
    let absent_error = format!(
        "control socket {path} does not exist; check that vipcast is running on this node with the same \
         --controlSocket"
    );
    for args in [["status"], ["drain"], ["undrain"]] {
        expect_output(control.run(&args)?, &CommandOutput::failure(&absent_error))?;
    }

    // Only root may use the socket.
    let started = clock::now();
    let first = site.vipcast(NODE, &site.spec(NODE, &[&bird]))?;
    control.wait(started, "/node", &json!("n1"))?;
    let mode = std::fs::metadata(&control.socket)?.permissions().mode() & 0o777;
    ensure!(mode == 0o600, "the socket has mode {mode:o}");
    expect_unprivileged_user_denied(&path)?;

    // The second process advertises anyway, and takes over the socket when the first has died.
    let second_spec = site.spec(OTHER_NODE, &[&bird]).flag("controlSocket", &path);
    let second = site.vipcast(OTHER_NODE, &second_spec)?;
    let in_use_warning =
        event("control_socket_failed").level("WARN").field_has("reason", &path).mentions("--controlSocket");
    second.wait_log(&in_use_warning, TIMEOUT)?;

    let first_path = external(node_address(NODE), None);
    let second_path = BgpPath { best: false, ..external(node_address(OTHER_NODE), None) };
    wait_paths(&bird, PREFIX, &[first_path, second_path])?;
    control.wait(started, "/node", &json!("n1"))?;

    // The socket of a killed process remains, but refuses connections.
    first.kill();
    let stale_error = format!("failed to connect to {path}: connection refused; check that vipcast is running");
    let output = control.run(&["status"])?;

    // The second process may already have taken over.
    ensure!(output.code == 0 || output == CommandOutput::failure(&stale_error), "the output is {output:?}");
    let killed_at = clock::now();
    control.wait(started, "/node", &json!("n2"))?;
    print_timing("first process killed to the second serving the socket", clock::since(killed_at));

    // A request to a frozen process times out.
    second.freeze()?;
    let timeout_error = format!("request to {path} timed out after 5 s; vipcast may be hung or stopped");
    expect_output(control.run(&["status"])?, &CommandOutput::failure(&timeout_error))?;
    second.thaw()?;

    // A clean exit removes the socket.
    second.term()?;
    second.wait_exit(TIMEOUT)?;
    ensure!(!control.socket.exists(), "the socket is left behind");
    Ok(())
}

/// A user other than root is denied access to the socket.
fn expect_unprivileged_user_denied(path: &str) -> Result<()> {
    // The binary may be in a directory that only root can read. Copy it, so that the denial comes from the socket.
    let vipcast = std::env::temp_dir().join(format!("vipcast-{}", std::process::id()));
    std::fs::copy(paths::vipcast()?, &vipcast)?;
    // 65534 is the user and group `nobody`.
    let output = Command::new("setpriv")
        .args(["--reuid=65534", "--regid=65534", "--clear-groups"])
        .arg(&vipcast)
        .args(["status", "--controlSocket", path])
        .output();
    // Remove the copy even if the command could not be run.
    std::fs::remove_file(&vipcast)?;

    let output = CommandOutput::parse(output?)?;
    let denied_error = format!("failed to connect to {path}: permission denied; run this command as root");
    expect_output(output, &CommandOutput::failure(&denied_error))
}

/// Malformed requests and idle connections affect neither the session nor the route.
pub(super) fn bad_clients(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let started = clock::now();
    let vipcast = site.vipcast(NODE, &site.spec(NODE, &[&bird]))?;
    let control = Control::of(site.node(NODE)?);
    wait_paths(&bird, PREFIX, &[external(node_address(NODE), None)])?;
    control.wait(started, "/vips/0", &vip(&VIP.to_string(), &[RouterKind::Bird]))?;
    let watch = SessionWatch::new(&vipcast, bird.kind().address());

    let oversized_request = vec![b'{'; 1 << 20];
    let requests: [&[u8]; 6] = [
        // Not JSON: an empty line, binary data and another protocol.
        b"\n",
        b"\0\xff\xfe\n",
        b"GET / HTTP/1.1\r\n\r\n",
        // An unknown command, and an unknown version.
        b"{\"version\":1,\"command\":\"format\"}\n",
        b"{\"version\":99,\"command\":\"drain\"}\n",
        &oversized_request,
    ];
    for request in requests {
        expect_rejected(&control, request)?;
    }

    // Open many idle connections. The kernel refuses those beyond the backlog, and vipcast times out the rest.
    let connections: Vec<UnixStream> = (0..IDLE_CONNECTIONS).filter_map(|_| connect_nonblocking(&control)).collect();
    let request_start = clock::now();
    wait::until("a response despite the idle clients", TIMEOUT * 2, || {
        let output = control.run(&["status", "--json"])?;
        ensure!(output.code == 0, "the output is {output:?}");
        Ok(())
    })?;
    print_timing(&format!("response time with {} idle clients", connections.len()), clock::since(request_start));
    drop(connections);

    // The drain request with the unknown version has had no effect.
    control.wait(started, "/drain/drained", &json!(false))?;
    watch.expect_unchanged()?;
    vipcast.alive()?;
    wait_paths(&bird, PREFIX, &[external(node_address(NODE), None)])
}

/// vipcast must answer a malformed request with an error, or close the connection.
fn expect_rejected(control: &Control, request: &[u8]) -> Result<()> {
    let mut stream = UnixStream::connect(&control.socket)?;
    stream.set_read_timeout(Some(TIMEOUT))?;

    // Both calls fail if vipcast closes the connection early.
    let mut reply = String::new();
    let _ = stream.write_all(request);
    let _ = stream.read_to_string(&mut reply);

    let is_error = reply.starts_with("{\"error\":\"");
    ensure!(is_error || reply.is_empty(), "unexpected reply to a malformed request: {reply:?}");
    Ok(())
}

/// Connects without blocking. Returns `None` if the listen queue is full.
fn connect_nonblocking(control: &Control) -> Option<UnixStream> {
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::NONBLOCK, None).ok()?;
    let address = SocketAddrUnix::new(&control.socket).ok()?;
    connect(&socket, &address).ok()?;
    Some(UnixStream::from(socket))
}
