//! TCP stream handling in the load balancer, without Kubernetes.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::default_deny;
use crate::events::event;
use crate::host::Host;
use crate::lab::{Cut, Net, VIP, node_address};
use crate::outcome::timing;
use crate::parts::healthz::{self, Healthz, Response};
use crate::parts::router::{Conf, Kind};
use crate::parts::tcp_traffic::{PORT, serve};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::control::Control;
use crate::scenarios::expect::print_timing;
use crate::scenarios::preflight::inspect;
use crate::site::Site;
use crate::{clock, wait};

/// The load balancer of a web server, and that of servers nobody has ever seen.
const WEB: u16 = 8081;
const UNUSED_PORT: u16 = 8082;
/// Within a second a client is told that there is no server; the rest is the machine's.
const REJECT_BOUND: Duration = Duration::from_millis(1500);
/// And within this that its server is frozen.
const FROZEN: Duration = Duration::from_secs(3);
/// Longer than all of that.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// So many clients come to the virtual IP while all is well.
const CONNECTIONS: u8 = 20;
/// Four bytes each.
const NUMBERS: u32 = 4 << 20;
/// To a web server.
const REQUEST: &[u8] = b"GET / HTTP/1.0\r\n\r\n";

pub(super) fn run(site: &mut Site) -> Result<()> {
    let (bird, began) = (site.router(Kind::Bird, Conf::new(Kind::Bird))?, clock::now());
    let (holder, client) = (site.node(1)?.clone(), site.lab.client.clone());
    let _servers = [serve(site.node(2)?, "n2")?, serve(site.node(3)?, "n3")?];
    let [second, third] = [2, 3].map(|number| SocketAddr::new(node_address(number), PORT));
    wait::until("the servers", TIMEOUT, || {
        [second, third].into_iter().try_for_each(|one| connect(&holder, one).map(drop))
    })?;
    let web = Healthz::start(&holder, Response::Hang)?;
    let silent: Vec<String> = (201..=208).map(|number| format!("{}:1", Net::Data.v4(number))).collect();
    let balancers = format!(
        "{PORT};vip;type=TCP;backends={second} {third},{WEB};type=HTTP;backends=127.0.0.1:{},{UNUSED_PORT};backends={}",
        healthz::PORT,
        silent.join(" ")
    );
    let spec = site.spec(1, &[&bird]).flag("loadBalancers", balancers);
    let vipcast = start_with_port_in_use(site, &spec, began)?;
    vipcast.wait_log(&event("balancer_listening").field("port", UNUSED_PORT), TIMEOUT)?;

    let at = |port| SocketAddr::new(node_address(1), port);
    expect_rejected(&holder, at(UNUSED_PORT), REJECT_BOUND).context("none of eight servers answers")?;
    expect_rejected(&holder, at(WEB), FROZEN).context("the web server is frozen")?;
    web.set(Response::Healthy)?;
    wait::until("the web server to answer", TIMEOUT, || {
        let answer = String::from_utf8(exchange(&client, at(WEB), REQUEST, true)?)?;
        ensure!(answer.ends_with("\r\n\r\nok"), "{answer:?}");
        Ok(())
    })?;

    default_deny(&holder, &[PORT, healthz::PORT])?;
    healthy_backends(&holder, &client, began)?;
    closed_port_stays_closed(&holder, &client)?;
    unresponsive_backend(site, &vipcast, began)
}

/// `check` and `status` report a port that another process holds, until it is free.
fn start_with_port_in_use(site: &mut Site, spec: &Spec, began: Duration) -> Result<Rc<Process>> {
    let node = site.node(1)?.clone();
    let occupant = node.in_namespace(|| Ok(TcpListener::bind((node_address(1), UNUSED_PORT))?))?;
    let (_, findings) = inspect(&node, spec, false)?;
    let verdict = |port| findings.get(&format!("load balancer port {port}")).map(|(verdict, _)| verdict.as_str());
    ensure!([UNUSED_PORT, WEB, PORT].map(verdict) == [Some("warning"), Some("good"), None], "{findings:#?}");
    let vipcast = site.vipcast(1, spec)?;
    let wait_reported = |expected: bool| {
        wait::until("the status to reflect the port", TIMEOUT, || {
            let status = Control::of(&node).status(began)?;
            let reason = status.pointer("/fitness/reason").and_then(Value::as_str).unwrap_or_default();
            ensure!(reason.contains(&format!("failed to listen on port {UNUSED_PORT}")) == expected, "{reason:?}");
            Ok(())
        })
    };
    wait_reported(true)?;
    drop(occupant);
    wait_reported(false)?;
    Ok(vipcast)
}

fn virtual_ip() -> SocketAddr {
    SocketAddr::new(VIP.into(), PORT)
}

/// Servers take turns, and clients hear what they say, to the last byte and no longer.
fn healthy_backends(holder: &Host, client: &Host, began: Duration) -> Result<()> {
    wait::until("a server to answer at the virtual IP", TIMEOUT, || connect(client, virtual_ip()).map(drop))?;
    let others = (3..CONNECTIONS).map(|_| Ok(connect(client, virtual_ip())?.1)).collect::<Result<Vec<_>>>()?;
    let fastest = others.into_iter().min().context("no connections")?;
    print_timing("time to connect, read and close", fastest);
    timing!(fastest < REJECT_BOUND / 10, "it takes {fastest:?} until an end is passed on");
    connect(holder, virtual_ip()).context("the holder itself finds no server")?;

    // The server repeats it until the client has ended, and ends then.
    let mut words = vec![b'e'];
    words.extend((0..NUMBERS).flat_map(|number| number.wrapping_mul(0x9e37_79b9).to_le_bytes()));
    let received = exchange(client, virtual_ip(), &words, true)?;
    ensure!(received.get("n2\n".len()..) == words.get(1..), "{} bytes came back as {}", words.len(), received.len());

    let server = |number| {
        let address = SocketAddr::new(node_address(number), PORT).to_string();
        json!({"address": address, "ready": true, "reason": null, "open": 0, "total": CONNECTIONS / 2, "failures": 0})
    };
    let expected = json!({"port": PORT, "servers": [server(2), server(3)]});
    Control::of(holder).wait(began, "/balancers/0", &expected).map(drop)
}

/// The redirect does not bypass a firewall that rejects the configured port.
fn closed_port_stays_closed(holder: &Host, client: &Host) -> Result<()> {
    default_deny(holder, &[healthz::PORT])?;
    let result = client
        .in_namespace(|| Ok(TcpStream::connect_timeout(&virtual_ip(), READ_TIMEOUT).map_err(|error| error.kind())))?;
    ensure!(
        matches!(result, Err(ErrorKind::ConnectionRefused)),
        "expected the firewall to reject the client: {result:?}"
    );
    holder.nft("delete table inet host")
}

/// One server that falls silent, then both.
fn unresponsive_backend(site: &Site, vipcast: &Process, began: Duration) -> Result<()> {
    let client = &site.lab.client;
    site.lab.cut(site.node(2)?, Net::Data, Cut::Both)?;
    let visits = (0..CONNECTIONS).map(|_| connect(client, virtual_ip())).collect::<Result<Vec<_>>>()?;
    ensure!(visits.iter().all(|(name, _)| name == "n3\n"), "{visits:?} while n2 is unresponsive");
    let slowest = visits.iter().map(|(_, took)| *took).max().context("no connections")?;
    print_timing("delay caused by an unresponsive backend", slowest);
    timing!(slowest < REJECT_BOUND, "a client waited for {slowest:?}");
    // Only the first one was sent there.
    Control::of(site.node(1)?).wait(began, "/balancers/0/servers/0/failures", &json!(1))?;

    site.lab.cut(site.node(3)?, Net::Data, Cut::Both)?;
    let cpu = || Ok::<Duration, anyhow::Error>(vipcast.cpu_by_thread()?.into_values().sum());
    let before = cpu()?;
    wait::holds("clients to be rejected", REJECT_BOUND, || expect_rejected(client, virtual_ip(), REJECT_BOUND))?;
    let spent = cpu()?.saturating_sub(before);
    print_timing("CPU time to reject clients for one second", spent);
    timing!(spent < REJECT_BOUND / 4, "telling clients costs {spent:?} of a processor in a second");
    Ok(())
}

/// Whom a client meets, and how long it takes until that one has closed the connection, which the client does not.
fn connect(host: &Host, target: SocketAddr) -> Result<(String, Duration)> {
    let began = clock::now();
    let received = exchange(host, target, b"o", false)?;
    Ok((String::from_utf8(received)?, clock::since(began)))
}

/// Fails unless a client is told in time that nobody serves it.
fn expect_rejected(host: &Host, target: SocketAddr, within: Duration) -> Result<()> {
    let began = clock::now();
    let received = exchange(host, target, REQUEST, false);
    let took = clock::since(began);
    let error = received.as_ref().err().and_then(|error| error.downcast_ref::<io::Error>()).map(io::Error::kind);
    ensure!(error == Some(ErrorKind::ConnectionReset), "a client received {received:?} after {took:?}");
    timing!(took < within, "a client was reset after {took:?}");
    Ok(())
}

/// All that a client hears who says this. `ends`: whether it then says that there is no more to come.
fn exchange(host: &Host, target: SocketAddr, words: &[u8], ends: bool) -> Result<Vec<u8>> {
    let stream = host.in_namespace(|| Ok(TcpStream::connect_timeout(&target, READ_TIMEOUT)?))?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    stream.set_write_timeout(Some(READ_TIMEOUT))?;
    thread::scope(|scope| -> Result<Vec<u8>> {
        let output = scope.spawn(|| -> io::Result<()> {
            (&stream).write_all(words)?;
            if ends { stream.shutdown(Shutdown::Write) } else { Ok(()) }
        });
        let mut received = Vec::new();
        (&stream).read_to_end(&mut received)?;
        output.join().ok().context("the client panicked")??;
        Ok(received)
    })
}
