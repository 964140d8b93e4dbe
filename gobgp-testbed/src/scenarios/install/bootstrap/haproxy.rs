//! Runs the HAProxy recipe of docs/install/without-kubernetes.md on three full nodes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::machines::{blocks, probe_vip};
use super::members::{PAGE, start_members};
use crate::host::Host;
use crate::lab::{Net, node_numbers};
use crate::lan;
use crate::outcome::SetupFailed;
use crate::parts::healthz::{Healthz, Response};
use crate::parts::router::RouterKind;
use crate::process::Process;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

const SECTION: &str = "HAProxy";
/// The addresses of the application's servers in the guide. A mock on each host stands in for both.
const DOCUMENTED_SERVERS: [&str; 2] = ["192.168.0.80", "192.168.0.81"];
const SERVER_PORT: u16 = 8080;
/// The guide's restarts move the VIP, so the dwell time may delay the next handover.
pub(super) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the VIP must stay after the first leader has recovered.
const OBSERVATION: Duration = Duration::from_secs(3);

pub(crate) fn as_documented(site: &mut Site) -> Result<()> {
    // BIRD's host is the default gateway of the nodes and the client. BIRD itself is not needed.
    site.router_host(RouterKind::Bird)?;
    let probe = probe_vip(site)?;
    let machines: Vec<_> =
        node_numbers().map(|number| site.full_node(number, "").context(SetupFailed)).collect::<Result<_>>()?;
    start_members(site, &machines, &probe)?;

    let [config] = &blocks(PAGE, SECTION, "haproxy")?[..] else { bail!("expected one HAProxy file in {PAGE}") };
    let [enable_check] = &blocks(PAGE, SECTION, "sh")?[..] else { bail!("expected one HAProxy command in {PAGE}") };
    let config = DOCUMENTED_SERVERS.iter().fold(config.clone(), |config, server| config.replace(server, "127.0.0.1"));
    let mut servers = Vec::new();
    let mut proxies = Vec::new();
    for (host, machine) in site.lab.nodes.iter().zip(&machines) {
        servers.push(Healthz::start_on(host, SERVER_PORT, Response::Healthy)?);
        proxies.push(start_haproxy(host, &config)?);
        machine.run(enable_check)?;
    }

    let leader = wait::until("HAProxy to answer at the VIP", TIMEOUT, || serving_host(site))?;
    let machine = machines.get(leader).context("no such machine")?;
    proxies.get(leader).context("no such proxy")?.kill();
    let successor = wait::until("another HAProxy to answer", HANDOVER_TIMEOUT, || {
        let host = serving_host(site)?;
        ensure!(host != leader, "the VIP has not moved");
        Ok(host)
    })?;
    let status = machine.run("vipcast status")?;
    ensure!(status.contains("connection to 127.0.0.1:80 refused"), "the status lacks the cause: {status}");

    // The restart loop must end although the check fails, as it does on a database's replica.
    let [restart] = &blocks(PAGE, "Restarting members", "sh")?[..] else { bail!("expected one restart in {PAGE}") };
    let output = machine.run(restart)?;
    ensure!(output.contains("state: unhealthy"), "the restart loop has printed: {output}");

    let _restarted = start_haproxy(site.lab.nodes.get(leader).context("no such host")?, &config)?;
    wait::until("the first leader to recover", TIMEOUT, || machine.run("vipcast status --ready"))?;
    wait::holds("the VIP to stay", OBSERVATION, || {
        ensure!(serving_host(site)? == successor, "the VIP has moved again");
        Ok(())
    })
}

fn start_haproxy(host: &Host, config: &str) -> Result<Process> {
    let file = host.file("haproxy.cfg");
    fs::write(&file, config)?;
    let haproxy = host.spawn("haproxy", Path::new("/usr/sbin/haproxy"), |command| {
        command.args(["-db", "-f"]).arg(&file);
    })?;
    wait::until("HAProxy to start", TIMEOUT, || request(host, "127.0.0.1"))?;
    Ok(haproxy)
}

fn request(client: &Host, address: &str) -> Result<String> {
    client.exec("curl", &["-fsS", "--max-time", "5", &format!("http://{address}/")])
}

/// The index of the only host that has the VIP, if the client's request succeeds.
fn serving_host(site: &Site) -> Result<usize> {
    let mut owners = Vec::new();
    for (index, host) in site.lab.nodes.iter().enumerate() {
        if host.addresses(Net::Data.device())?.contains(&lan::vip()) {
            owners.push(index);
        }
    }
    let [owner] = owners[..] else { bail!("these hosts have the VIP: {owners:?}") };
    request(&site.lab.client, &lan::vip().to_string())?;
    Ok(owner)
}
