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
use crate::parts::healthz::{self, Answer, Healthz};
use crate::parts::router::{Conf, Kind};
use crate::parts::vipcast::Spec;
use crate::parts::visitor::{PORT, serve};
use crate::process::Process;
use crate::scenarios::SOON;
use crate::scenarios::control::Control;
use crate::scenarios::expect::figure;
use crate::scenarios::inspection::inspect;
use crate::site::Site;
use crate::{clock, wait};

/// The load balancer of a web server, and that of servers nobody has ever seen.
const WEB: u16 = 8081;
const NOBODY: u16 = 8082;
/// Within a second a client is told that there is no server; the rest is the machine's.
const TOLD: Duration = Duration::from_millis(1500);
/// And within this that its server is frozen.
const FROZEN: Duration = Duration::from_secs(3);
/// Longer than all of that.
const PATIENCE: Duration = Duration::from_secs(5);
/// So many clients come to the virtual IP while all is well.
const VISITS: u8 = 20;
/// Four bytes each.
const NUMBERS: u32 = 4 << 20;
/// To a web server.
const REQUEST: &[u8] = b"GET / HTTP/1.0\r\n\r\n";

pub(super) fn play(site: &mut Site) -> Result<()> {
    let (bird, began) = (site.router(Kind::Bird, Conf::new(Kind::Bird))?, clock::now());
    let (holder, client) = (site.node(1)?.clone(), site.lab.client.clone());
    let _servers = [serve(site.node(2)?, "n2")?, serve(site.node(3)?, "n3")?];
    let [second, third] = [2, 3].map(|number| SocketAddr::new(node_address(number), PORT));
    wait::until("the servers", SOON, || [second, third].into_iter().try_for_each(|one| visit(&holder, one).map(drop)))?;
    let web = Healthz::start(&holder, Answer::Never)?;
    let silent: Vec<String> = (201..=208).map(|number| format!("{}:1", Net::Data.v4(number))).collect();
    let balancers = format!(
        "{PORT};vip;type=TCP;backends={second} {third},{WEB};type=HTTP;backends=127.0.0.1:{},{NOBODY};backends={}",
        healthz::PORT,
        silent.join(" ")
    );
    let spec = site.spec(1, &[&bird]).flag("loadBalancers", balancers);
    let vipcast = start_with_port_in_use(site, &spec, began)?;
    vipcast.wait_log(&event("balancer_listening").field("port", NOBODY), SOON)?;

    let at = |port| SocketAddr::new(node_address(1), port);
    told(&holder, at(NOBODY), TOLD).context("none of eight servers answers")?;
    told(&holder, at(WEB), FROZEN).context("the web server is frozen")?;
    web.set(Answer::Good)?;
    wait::until("the web server to answer", SOON, || {
        let answer = String::from_utf8(talk(&client, at(WEB), REQUEST, true)?)?;
        ensure!(answer.ends_with("\r\n\r\nok"), "{answer:?}");
        Ok(())
    })?;

    default_deny(&holder, &[PORT, healthz::PORT])?;
    all_is_well(&holder, &client, began)?;
    closed_port_stays_closed(&holder, &client)?;
    silence(site, &vipcast, began)
}

/// `check` and `status` report a port that another process holds, until it is free.
fn start_with_port_in_use(site: &mut Site, spec: &Spec, began: Duration) -> Result<Rc<Process>> {
    let node = site.node(1)?.clone();
    let occupant = node.inside(|| Ok(TcpListener::bind((node_address(1), NOBODY))?))?;
    let (_, findings) = inspect(&node, spec, false)?;
    let verdict = |port| findings.get(&format!("load balancer port {port}")).map(|(verdict, _)| verdict.as_str());
    ensure!([NOBODY, WEB, PORT].map(verdict) == [Some("warning"), Some("good"), None], "{findings:#?}");
    let vipcast = site.vipcast(1, spec)?;
    let wait_reported = |expected: bool| {
        wait::until("the status to reflect the port", SOON, || {
            let status = Control::of(&node).status(began)?;
            let reason = status.pointer("/fitness/reason").and_then(Value::as_str).unwrap_or_default();
            ensure!(reason.contains(&format!("failed to listen on port {NOBODY}")) == expected, "{reason:?}");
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
fn all_is_well(holder: &Host, client: &Host, began: Duration) -> Result<()> {
    wait::until("a server to answer at the virtual IP", SOON, || visit(client, virtual_ip()).map(drop))?;
    let others = (3..VISITS).map(|_| Ok(visit(client, virtual_ip())?.1)).collect::<Result<Vec<_>>>()?;
    let fastest = others.into_iter().min().context("no connections")?;
    figure("time to connect, read and close", fastest);
    timing!(fastest < TOLD / 10, "it takes {fastest:?} until an end is passed on");
    visit(holder, virtual_ip()).context("the holder itself finds no server")?;

    // The server repeats it until the client has ended, and ends then.
    let mut words = vec![b'e'];
    words.extend((0..NUMBERS).flat_map(|number| number.wrapping_mul(0x9e37_79b9).to_le_bytes()));
    let heard = talk(client, virtual_ip(), &words, true)?;
    ensure!(heard.get("n2\n".len()..) == words.get(1..), "{} bytes came back as {}", words.len(), heard.len());

    let server = |number| {
        let address = SocketAddr::new(node_address(number), PORT).to_string();
        json!({"address": address, "ready": true, "reason": null, "open": 0, "total": VISITS / 2, "failures": 0})
    };
    let expected = json!({"port": PORT, "servers": [server(2), server(3)]});
    Control::of(holder).wait(began, "/balancers/0", &expected).map(drop)
}

/// The redirect does not bypass a firewall that rejects the configured port.
fn closed_port_stays_closed(holder: &Host, client: &Host) -> Result<()> {
    default_deny(holder, &[healthz::PORT])?;
    let result =
        client.inside(|| Ok(TcpStream::connect_timeout(&virtual_ip(), PATIENCE).map_err(|error| error.kind())))?;
    ensure!(
        matches!(result, Err(ErrorKind::ConnectionRefused)),
        "expected the firewall to reject the client: {result:?}"
    );
    holder.nft("delete table inet host")
}

/// One server that falls silent, then both.
fn silence(site: &Site, vipcast: &Process, began: Duration) -> Result<()> {
    let client = &site.lab.client;
    site.lab.cut(site.node(2)?, Net::Data, Cut::Both)?;
    let visits = (0..VISITS).map(|_| visit(client, virtual_ip())).collect::<Result<Vec<_>>>()?;
    ensure!(visits.iter().all(|(name, _)| name == "n3\n"), "{visits:?} while n2 is unresponsive");
    let slowest = visits.iter().map(|(_, took)| *took).max().context("no connections")?;
    figure("delay caused by an unresponsive backend", slowest);
    timing!(slowest < TOLD, "a client waited for {slowest:?}");
    // Only the first one was sent there.
    Control::of(site.node(1)?).wait(began, "/balancers/0/servers/0/failures", &json!(1))?;

    site.lab.cut(site.node(3)?, Net::Data, Cut::Both)?;
    let cpu = || Ok::<Duration, anyhow::Error>(vipcast.cpu_by_thread()?.into_values().sum());
    let before = cpu()?;
    wait::holds("clients to be rejected", TOLD, || told(client, virtual_ip(), TOLD))?;
    let spent = cpu()?.saturating_sub(before);
    figure("CPU time to reject clients for one second", spent);
    timing!(spent < TOLD / 4, "telling clients costs {spent:?} of a processor in a second");
    Ok(())
}

/// Whom a client meets, and how long it takes until that one has closed the connection, which the client does not.
fn visit(host: &Host, target: SocketAddr) -> Result<(String, Duration)> {
    let began = clock::now();
    let heard = talk(host, target, b"o", false)?;
    Ok((String::from_utf8(heard)?, clock::since(began)))
}

/// Fails unless a client is told in time that nobody serves it.
fn told(host: &Host, target: SocketAddr, within: Duration) -> Result<()> {
    let began = clock::now();
    let heard = talk(host, target, REQUEST, false);
    let took = clock::since(began);
    let error = heard.as_ref().err().and_then(|error| error.downcast_ref::<io::Error>()).map(io::Error::kind);
    ensure!(error == Some(ErrorKind::ConnectionReset), "a client received {heard:?} after {took:?}");
    timing!(took < within, "a client was reset after {took:?}");
    Ok(())
}

/// All that a client hears who says this. `ends`: whether it then says that there is no more to come.
fn talk(host: &Host, target: SocketAddr, words: &[u8], ends: bool) -> Result<Vec<u8>> {
    let stream = host.inside(|| Ok(TcpStream::connect_timeout(&target, PATIENCE)?))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    thread::scope(|scope| -> Result<Vec<u8>> {
        let said = scope.spawn(|| -> io::Result<()> {
            (&stream).write_all(words)?;
            if ends { stream.shutdown(Shutdown::Write) } else { Ok(()) }
        });
        let mut heard = Vec::new();
        (&stream).read_to_end(&mut heard)?;
        said.join().ok().context("the client panicked")??;
        Ok(heard)
    })
}
