//! TCP stream handling in the load balancer, without Kubernetes.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::api_servers::{ALL_FROZEN_BOUND, OWNER, install_firewall};
use crate::clock;
use crate::events::event;
use crate::expect::print_timing;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{Cut, Net, VIP, node_address};
use crate::outcome::timing;
use crate::parts::healthz::{self, Healthz, Response};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::tcp_traffic::{CLOSE, ECHO, PORT, serve};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;
use crate::support::control::Control;
use crate::support::preflight::{Verdict, inspect};
use crate::wait::{self, TIMEOUT};

/// The nodes that run the backends of the TCP load balancer. Each sends its node name to a client.
const FIRST_BACKEND: u8 = 2;
const SECOND_BACKEND: u8 = 3;
/// The port of the load balancer for an HTTP backend.
const HTTP_PORT: u16 = 8081;
/// The port of a load balancer whose backends do not exist.
const UNUSED_PORT: u16 = 8082;
/// The host numbers of those backends. There are several, to show that their timeouts do not add up.
const ABSENT_HOSTS: RangeInclusive<u8> = 201..=208;
/// A client must be rejected within one second if there is no backend. The rest is a margin for a busy machine.
const REJECT_BOUND: Duration = Duration::from_millis(1500);
/// The time to connect, read and close, if the backend's close is forwarded at once.
const CLOSE_BOUND: Duration = Duration::from_millis(150);
/// The CPU time for rejecting clients during [`REJECT_BOUND`]. A busy loop would use far more.
const MAX_REJECT_CPU: Duration = Duration::from_millis(375);
/// Longer than [`REJECT_BOUND`] and [`ALL_FROZEN_BOUND`].
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of connections to the VIP in each phase.
const CONNECTIONS: u8 = 20;
/// The number of four-byte values in the bulk transfer.
const BULK_VALUES: u32 = 4 << 20;
/// A minimal HTTP request.
const REQUEST: &[u8] = b"GET / HTTP/1.0\r\n\r\n";

/// The owner of the VIP runs three load balancers: TCP on the VIP to two backends, HTTP to a web server that hangs at
/// first, and one without a reachable backend.
pub(super) fn run(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let started = clock::now();
    let owner = site.node(OWNER)?.clone();
    let client = site.lab.client.clone();
    let _servers = [serve(site.node(FIRST_BACKEND)?, "n2")?, serve(site.node(SECOND_BACKEND)?, "n3")?];

    let [n2_backend, n3_backend] =
        [FIRST_BACKEND, SECOND_BACKEND].map(|number| SocketAddr::new(node_address(number), PORT));
    wait::until("the servers", TIMEOUT, || {
        [n2_backend, n3_backend].into_iter().try_for_each(|backend| connect(&owner, backend).map(drop))
    })?;

    let web = Healthz::start(&owner, Response::Hang)?;
    let absent_backends: Vec<String> = ABSENT_HOSTS.map(|number| format!("{}:1", Net::Data.v4(number))).collect();
    let balancers = [
        format!("{PORT};vip;type=TCP;backends={n2_backend} {n3_backend}"),
        format!("{HTTP_PORT};type=HTTP;backends=127.0.0.1:{}", healthz::PORT),
        format!("{UNUSED_PORT};backends={}", absent_backends.join(" ")),
    ];
    let spec = site.spec(OWNER, &[&bird]).flag("loadBalancers", balancers.join(","));
    let vipcast = start_with_port_in_use(site, &spec, started)?;
    vipcast.wait_log(&event("balancer_listening").field("port", UNUSED_PORT), TIMEOUT)?;

    // Without a working backend, a client is reset promptly.
    expect_rejected(&owner, node_endpoint(UNUSED_PORT), REJECT_BOUND).context("none of eight servers answers")?;
    expect_rejected(&owner, node_endpoint(HTTP_PORT), ALL_FROZEN_BOUND).context("the web server is frozen")?;
    web.set(Response::Healthy)?;
    wait::until("the web server to answer", TIMEOUT, || {
        let response = String::from_utf8(exchange(&client, node_endpoint(HTTP_PORT), REQUEST, AfterSend::HalfClose)?)?;
        ensure!(response.ends_with("\r\n\r\nok"), "the response is {response:?}");
        Ok(())
    })?;

    // The rest must work if the firewall admits only the configured ports.
    install_firewall(&owner, &[PORT, healthz::PORT])?;
    expect_faithful_forwarding(&owner, &client, started)?;
    expect_firewall_respected(&owner, &client)?;
    expect_unresponsive_backends_skipped(site, &vipcast, started)
}

/// `check` and `status` report a port that another process holds, until it is free.
fn start_with_port_in_use(site: &mut Site, spec: &VipcastSpec, started: Duration) -> Result<Rc<Process>> {
    let node = site.node(OWNER)?.clone();
    let occupant = node.in_namespace(|| Ok(TcpListener::bind((node_address(OWNER), UNUSED_PORT))?))?;
    let findings = inspect(&node, spec)?.checks;
    let verdict_for = |port| findings.get(&format!("load balancer port {port}")).map(|finding| finding.verdict);
    // The TCP load balancer listens only on the VIP, and gets no finding.
    let verdicts = [UNUSED_PORT, HTTP_PORT, PORT].map(verdict_for);
    ensure!(verdicts == [Some(Verdict::Warning), Some(Verdict::Good), None], "unexpected findings: {findings:#?}");

    let vipcast = site.vipcast(OWNER, spec)?;

    let port_error = format!("failed to listen on port {UNUSED_PORT}");
    wait::until("the status to report the port", TIMEOUT, || {
        let reason = health_reason(&node, started)?;
        ensure!(reason.contains(&port_error), "the reason is {reason:?}");
        Ok(())
    })?;

    drop(occupant);
    wait::until("the status to stop reporting the port", TIMEOUT, || {
        let reason = health_reason(&node, started)?;
        ensure!(!reason.contains(&port_error), "the reason is {reason:?}");
        Ok(())
    })?;
    Ok(vipcast)
}

fn health_reason(node: &Host, started: Duration) -> Result<String> {
    let status = Control::of(node).status(started)?;
    Ok(status.text_at("/fitness/reason").to_owned())
}

/// A port at the owner's own address.
fn node_endpoint(port: u16) -> SocketAddr {
    SocketAddr::new(node_address(OWNER), port)
}

fn vip_endpoint() -> SocketAddr {
    SocketAddr::new(VIP.into(), PORT)
}

/// Backends are used round-robin, and both data and closes are forwarded unchanged.
fn expect_faithful_forwarding(owner: &Host, client: &Host, started: Duration) -> Result<()> {
    /// The first connection, the one from the owner itself, and the bulk transfer.
    const UNTIMED_CONNECTIONS: u8 = 3;
    wait::until("a server to answer at the virtual IP", TIMEOUT, || connect(client, vip_endpoint()).map(drop))?;

    // The status must report `CONNECTIONS` in total. The fastest one shows the delay without that of a busy machine.
    let mut durations = Vec::new();
    for _ in 0..CONNECTIONS - UNTIMED_CONNECTIONS {
        durations.push(connect(client, vip_endpoint())?.duration);
    }
    let fastest = durations.into_iter().min().context("no connections")?;
    print_timing("time to connect, read and close", fastest);
    timing!(fastest < CLOSE_BOUND, "forwarding a close took {fastest:?}");
    connect(owner, vip_endpoint()).context("the VIP's owner cannot reach a backend")?;

    // The backend echoes the data, and closes after the client has closed.
    let payload = bulk_payload();
    let received = exchange(client, vip_endpoint(), &payload, AfterSend::HalfClose)?;
    // The reply starts with the backend's name, and omits the `ECHO` byte.
    let echoed = received.get("n2\n".len()..);
    ensure!(echoed == payload.get(1..), "{} bytes came back as {}", payload.len(), received.len());

    let expected = json!({"port": PORT, "servers": [backend_status(FIRST_BACKEND), backend_status(SECOND_BACKEND)]});
    Control::of(owner).wait(started, "/balancers/0", &expected).map(drop)
}

/// An [`ECHO`] request with [`BULK_VALUES`] distinct values, so that any loss or reordering shows.
fn bulk_payload() -> Vec<u8> {
    /// Multiplying by an odd number scrambles the counter without repeating a value.
    const SCRAMBLER: u32 = 0x9e37_79b9;
    let mut payload = vec![ECHO];
    payload.extend((0..BULK_VALUES).flat_map(|number| number.wrapping_mul(SCRAMBLER).to_le_bytes()));
    payload
}

/// The status of a healthy backend that has served half of the connections.
fn backend_status(node: u8) -> Value {
    let address = SocketAddr::new(node_address(node), PORT).to_string();
    json!({"address": address, "ready": true, "reason": null, "open": 0, "total": CONNECTIONS / 2, "failures": 0})
}

/// A client is rejected if the firewall does not admit the configured port, although vipcast redirects that port.
fn expect_firewall_respected(owner: &Host, client: &Host) -> Result<()> {
    install_firewall(owner, &[healthz::PORT])?;
    let result = client.in_namespace(|| Ok(TcpStream::connect_timeout(&vip_endpoint(), READ_TIMEOUT)))?;
    let is_refused = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
    ensure!(is_refused, "expected the firewall to reject the client: {result:?}");
    owner.nft("delete table inet host")
}

/// First one backend becomes unresponsive, then both.
fn expect_unresponsive_backends_skipped(site: &Site, vipcast: &Process, started: Duration) -> Result<()> {
    let client = &site.lab.client;
    site.lab.cut(site.node(FIRST_BACKEND)?, Net::Data, Cut::Both)?;
    let connections = (0..CONNECTIONS).map(|_| connect(client, vip_endpoint())).collect::<Result<Vec<_>>>()?;
    ensure!(connections.iter().all(|reply| reply.backend == "n3\n"), "{connections:?} while n2 is unresponsive");
    let slowest = connections.iter().map(|reply| reply.duration).max().context("no connections")?;
    print_timing("delay caused by an unresponsive backend", slowest);
    timing!(slowest < REJECT_BOUND, "a client waited for {slowest:?}");

    // Only the first connection was sent to the unresponsive backend.
    Control::of(site.node(OWNER)?).wait(started, "/balancers/0/servers/0/failures", &json!(1))?;

    site.lab.cut(site.node(SECOND_BACKEND)?, Net::Data, Cut::Both)?;
    let before = cpu_time(vipcast)?;
    wait::holds("clients to be rejected", REJECT_BOUND, || expect_rejected(client, vip_endpoint(), REJECT_BOUND))?;
    let cpu_used = cpu_time(vipcast)?.saturating_sub(before);
    print_timing("CPU time to reject clients for one second", cpu_used);
    timing!(cpu_used < MAX_REJECT_CPU, "rejecting clients used {cpu_used:?} of CPU time");
    Ok(())
}

fn cpu_time(process: &Process) -> Result<Duration> {
    Ok(process.cpu_by_thread()?.into_values().sum())
}

/// The result of [`connect`].
#[derive(Debug)]
struct Reply {
    /// The backend's name and a newline.
    backend: String,
    /// The time from connecting to the close.
    duration: Duration,
}

/// Connects and waits for the backend to close.
fn connect(host: &Host, target: SocketAddr) -> Result<Reply> {
    let started = clock::now();
    let received = exchange(host, target, &[CLOSE], AfterSend::StayOpen)?;
    Ok(Reply { backend: String::from_utf8(received)?, duration: clock::since(started) })
}

/// Fails unless the connection is reset before `within` has passed.
fn expect_rejected(host: &Host, target: SocketAddr, within: Duration) -> Result<()> {
    let started = clock::now();
    let received = exchange(host, target, REQUEST, AfterSend::StayOpen);
    let duration = clock::since(started);
    let io_error = received.as_ref().err().and_then(|error| error.downcast_ref::<io::Error>());
    let error_kind = io_error.map(io::Error::kind);
    ensure!(error_kind == Some(ErrorKind::ConnectionReset), "a client received {received:?} after {duration:?}");
    timing!(duration < within, "a client was reset after {duration:?}");
    Ok(())
}

/// What the client does with its side of the connection after the payload.
#[derive(Clone, Copy)]
enum AfterSend {
    HalfClose,
    StayOpen,
}

/// Sends `payload` and reads until the connection closes.
fn exchange(host: &Host, target: SocketAddr, payload: &[u8], after_send: AfterSend) -> Result<Vec<u8>> {
    let stream = host.in_namespace(|| Ok(TcpStream::connect_timeout(&target, READ_TIMEOUT)?))?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    stream.set_write_timeout(Some(READ_TIMEOUT))?;

    thread::scope(|scope| -> Result<Vec<u8>> {
        let writer = scope.spawn(|| -> io::Result<()> {
            (&stream).write_all(payload)?;
            match after_send {
                AfterSend::HalfClose => stream.shutdown(Shutdown::Write),
                AfterSend::StayOpen => Ok(()),
            }
        });
        let mut received = Vec::new();
        (&stream).read_to_end(&mut received)?;
        writer.join().ok().context("the client panicked")??;
        Ok(received)
    })
}
