//! Ownership, permissions and robustness of the control socket.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{CommandOutput, Control, vip};
use crate::events::event;
use crate::lab::node_address;
use crate::parts::router::{Conf, Kind};
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{Watch, external, print_timing, wait_paths};
use crate::site::{PREFIX, Site};
use crate::{clock, paths, wait};

fn refused(why: &str) -> CommandOutput {
    CommandOutput { code: 1, out: String::new(), err: format!("vipcast: {why}\n") }
}

fn expect(output: CommandOutput, expected: &CommandOutput) -> Result<()> {
    ensure!(output == *expected, "{output:?} instead of {expected:?}");
    Ok(())
}

/// Nobody there, two there, one killed, one without the right.
pub(super) fn places(site: &mut Site) -> Result<()> {
    let bird = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let node = site.node(1)?.clone();
    let control = Control::of(&node);
    // An earlier scenario's may be left by a process that was killed.
    let _ = std::fs::remove_file(&control.socket);
    let path = control.socket.display().to_string();
    let absent = format!(
        "control socket {path} does not exist; check that vipcast is running on this node with the same \
         --controlSocket"
    );
    for words in [["status"], ["drain"], ["undrain"]] {
        expect(control.run(&words)?, &refused(&absent))?;
    }

    let began = clock::now();
    let first = site.vipcast(1, &site.spec(1, &[&bird]))?;
    control.wait(began, "/node", &json!("n1"))?;
    let mode = std::fs::metadata(&control.socket)?.permissions().mode() & 0o777;
    ensure!(mode == 0o600, "the socket has mode {mode:o}");
    unprivileged_user(&path)?;

    // The second one announces all the same, and takes the socket when the first is gone.
    let second = site.spec(2, &[&bird]).flag("controlSocket", &path);
    let second = site.vipcast(2, &second)?;
    let taken = event("control_socket_failed").level("WARN").field_has("reason", &path).mentions("--controlSocket");
    second.wait_log(&taken, TIMEOUT)?;
    let best = external(node_address(1), None);
    let other = crate::parts::router::Path { best: false, ..external(node_address(2), None) };
    wait_paths(&bird, PREFIX, &[best, other])?;
    control.wait(began, "/node", &json!("n1"))?;
    first.kill();
    let deserted = format!("failed to connect to {path}: connection refused; check that vipcast is running");
    let output = control.run(&["status"])?;
    // The second one may have been faster.
    ensure!(output.code == 0 || output == refused(&deserted), "{output:?}");
    let asked = clock::now();
    control.wait(began, "/node", &json!("n2"))?;
    print_timing("first process killed to the second serving the socket", clock::since(asked));
    second.freeze()?;
    let silent = format!("request to {path} timed out after 5 s; vipcast may be hung or stopped");
    expect(control.run(&["status"])?, &refused(&silent))?;
    second.thaw()?;
    second.term()?;
    second.wait_exit(TIMEOUT)?;
    ensure!(!control.socket.exists(), "the socket is left behind");
    Ok(())
}

/// Somebody else than root.
fn unprivileged_user(path: &str) -> Result<()> {
    // The program may lie where only root gets: the socket is what is to say no.
    let vipcast = std::env::temp_dir().join(format!("vipcast-{}", std::process::id()));
    std::fs::copy(paths::vipcast()?, &vipcast)?;
    let output = Command::new("setpriv")
        .args(["--reuid=65534", "--regid=65534", "--clear-groups"])
        .arg(&vipcast)
        .args(["status", "--controlSocket", path])
        .output();
    std::fs::remove_file(&vipcast)?;
    let output = output?;
    let log_text = CommandOutput {
        code: output.status.code().unwrap_or_default(),
        out: String::from_utf8(output.stdout)?,
        err: String::from_utf8(output.stderr)?,
    };
    expect(log_text, &refused(&format!("failed to connect to {path}: permission denied; run this command as root")))
}

/// Whatever is said on the socket, nothing happens to what it is about.
pub(super) fn garbage(site: &mut Site) -> Result<()> {
    const CONNECTIONS: usize = 200;
    let bird = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let began = clock::now();
    let vipcast = site.vipcast(1, &site.spec(1, &[&bird]))?;
    let control = Control::of(site.node(1)?);
    wait_paths(&bird, PREFIX, &[external(node_address(1), None)])?;
    control.wait(began, "/vips/0", &vip("10.88.0.40", &[Kind::Bird]))?;
    let watch = Watch::new(&vipcast, bird.kind().address());
    let long = vec![b'{'; 1 << 20];
    let words: [&[u8]; 6] = [
        b"\n",
        b"\0\xff\xfe\n",
        b"GET / HTTP/1.1\r\n\r\n",
        b"{\"version\":1,\"command\":\"format\"}\n",
        b"{\"version\":99,\"command\":\"drain\"}\n",
        &long,
    ];
    for words in words {
        let mut stream = UnixStream::connect(&control.socket)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let _ = stream.write_all(words);
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        ensure!(answer.starts_with("{\"error\":\"") || answer.is_empty(), "the answer to garbage is {answer:?}");
    }
    // Many who say nothing: the kernel refuses those that are too many, and the rest is given up.
    let connections: Vec<UnixStream> = (0..CONNECTIONS).filter_map(|_| connect_at_once(&control)).collect();
    let asked = clock::now();
    wait::until("an answer beside a crowd", Duration::from_secs(60), || {
        let output = control.run(&["status", "--json"])?;
        ensure!(output.code == 0, "{output:?}");
        Ok(())
    })?;
    print_timing(&format!("response time with {} idle clients", connections.len()), clock::since(asked));
    drop(connections);
    control.wait(began, "/drain/drained", &json!(false))?;
    watch.expect_unchanged()?;
    vipcast.alive()?;
    wait_paths(&bird, PREFIX, &[external(node_address(1), None)])
}

/// A connection, unless the queue is full: that would be waited for.
fn connect_at_once(control: &Control) -> Option<UnixStream> {
    use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::NONBLOCK, None).ok()?;
    connect(&socket, &SocketAddrUnix::new(&control.socket).ok()?).ok()?;
    Some(UnixStream::from(socket))
}
