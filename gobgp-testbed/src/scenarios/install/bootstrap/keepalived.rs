//! Replaces a keepalived pair by two members and a drained witness, as docs/install/without-kubernetes.md does.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::haproxy::HANDOVER_TIMEOUT;
use super::machines::{blocks, probe_vip};
use super::members::{self, PAGE, adapt_members, local_peer};
use super::{FIRST_NODE, SECOND_NODE, THIRD_NODE, guides};
use crate::expect::print_timing;
use crate::lab::{Net, node_numbers};
use crate::outcome::{SetupFailed, timing};
use crate::parts::healthz::{Healthz, Response};
use crate::parts::keepalived;
use crate::parts::node::Node;
use crate::parts::probe::Probe;
use crate::parts::router::RouterKind;
use crate::process::Process;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

const SECTION: &str = "Replacing a keepalived pair";
/// The port that the guide's health check probes.
const APPLICATION_PORT: u16 = 80;
/// The guide's half second, and a margin. The lease timer would take longer.
const MAX_OUTAGE: Duration = Duration::from_secs(1);
/// What a reboot does to the service.
const REBOOT: &str = "systemctl disable --now vipcast; rm -r /run/vipcast; systemctl enable --now vipcast";

pub(crate) fn as_documented(site: &mut Site) -> Result<()> {
    // BIRD's host is the default gateway of the nodes and the client. BIRD itself is not needed.
    site.router_host(RouterKind::Bird)?;
    let probe = probe_vip(site)?;
    let machines: Vec<_> =
        node_numbers().map(|number| site.full_node(number, "").context(SetupFailed)).collect::<Result<_>>()?;
    let [first, second, witness] = &machines[..] else { bail!("expected three machines") };
    let [start_witness, switch, check_witness] = &blocks(PAGE, SECTION, "sh")?[..] else {
        bail!("unexpected code blocks in {PAGE}")
    };

    let first_application = Healthz::start_on(site.node(FIRST_NODE)?, APPLICATION_PORT, Response::Healthy)?;
    let second_application = Healthz::start_on(site.node(SECOND_NODE)?, APPLICATION_PORT, Response::Healthy)?;
    let switch_pair = |[master, backup]: [Process; 2]| {
        // The stand-in for systemd has not started keepalived, so it cannot stop it.
        backup.terminate(TIMEOUT)?;
        second.run(switch)?;
        let switched = clock::now();
        master.terminate(TIMEOUT)?;
        first.run(switch)?;
        wait::until("the VIP to be bound", TIMEOUT, || owner(site))?;
        anyhow::Ok(switched)
    };

    let pair = start_pair(site, &probe)?;
    install_files(&machines)?;
    witness.run(start_witness)?;
    expect_slips_to_stop(second, witness, switch)?;
    switch_pair(pair)?;

    let owner_first = if owner(site)? == FIRST_NODE { [first, second] } else { [second, first] };
    go_back(witness, owner_first)?;
    let pair = start_pair(site, &probe)?;
    witness.run(start_witness)?;
    let switched = switch_pair(pair)?;

    witness.run(REBOOT)?;
    let status = wait::until("the witness to vote", TIMEOUT, || witness.run(check_witness))?;
    ensure!(status.contains("persistent; complete"), "the reboot has ended the drain: {status}");
    for machine in [first, second] {
        wait::until("the pair to be healthy", TIMEOUT, || machine.run("vipcast status --ready"))?;
    }
    print_timing("outage of the switch from keepalived", probe.longest_gap(switched, clock::now())?);

    let leader = wait::until("one owner", TIMEOUT, || owner(site))?;
    let (machine, survivor, successor) =
        if leader == FIRST_NODE { (first, second, SECOND_NODE) } else { (second, first, FIRST_NODE) };
    wait::until("the owner to have a successor", TIMEOUT, || machine.run("vipcast status | grep 'by heartbeats'"))?;
    let powered_off = clock::now();
    site.lab.power_off(site.node(leader)?)?;
    machine.power_off();
    probe.wait_reply(successor, powered_off, TIMEOUT)?;
    let outage = probe.longest_gap(powered_off, clock::now())?;
    print_timing("outage after power loss", outage);
    timing!(outage < MAX_OUTAGE, "the outage lasted {outage:?}");
    let replies = probe.replies_by_node(Duration::ZERO)?;
    ensure!(!replies.contains_key(&Some(THIRD_NODE)), "the witness has answered: {replies:?}");

    // The guide warns that the witness takes the VIP if its owner stops while no other member is healthy.
    drop((first_application, second_application));
    survivor.run(REBOOT)?;
    probe.wait_reply(THIRD_NODE, powered_off, HANDOVER_TIMEOUT).map(drop)
}

/// Starts keepalived, and returns the master and the backup.
fn start_pair(site: &Site, probe: &Probe) -> Result<[Process; 2]> {
    let started = clock::now();
    let master = keepalived::start(site.node(FIRST_NODE)?, FIRST_NODE, lan::vip(), "1")?;
    probe.wait_reply(FIRST_NODE, started, TIMEOUT)?;
    let backup = keepalived::start(site.node(SECOND_NODE)?, SECOND_NODE, lan::vip(), "1")?;
    Ok([master, backup])
}

/// Follows the way back, up to the start of keepalived. It must leave vipcast running if keepalived cannot start.
fn go_back(witness: &Node, hosts: [&Node; 2]) -> Result<()> {
    const WAY_BACK: &str = "Back to keepalived";
    const SYSTEMCTL: &str = r#"systemctl() { case $3 in keepalived) echo "$@" ;; *) command systemctl "$@" ;; esac; }"#;
    let commands = blocks(PAGE, WAY_BACK, "sh")?.concat();
    witness.run("systemctl disable --now vipcast")?;
    for host in hosts {
        host.run("rm -f /etc/keepalived/keepalived.conf")?;
        guides::expect_stop(host, PAGE, WAY_BACK, "No such file")?;
        host.run("kill -0 $(cat /run/vipcast.pid)")?;

        host.run("install -D /dev/null /etc/keepalived/keepalived.conf")?;
        let output = host.run(&format!("{SYSTEMCTL}\n{commands}"))?;
        ensure!(output.contains("enable --now keepalived"), "keepalived was not started: {output}");
        let bound = host.run(&format!("ip address show to {}", lan::vip()))?;
        ensure!(bound.is_empty(), "vipcast has left the VIP behind: {bound}");
    }
    Ok(())
}

/// After each slip, the guide's `switch` commands must show the fault and fail before they call `systemctl`.
fn expect_slips_to_stop(backup: &Node, witness: &Node, switch: &str) -> Result<()> {
    const RECORD_SYSTEMCTL: &str = "mkdir -p stand-in; PATH=$PWD/stand-in:$PATH
        printf '#!/bin/sh\\necho called systemctl\\n' >stand-in/systemctl; chmod +x stand-in/systemctl";
    let close_port =
        "nft 'table inet slip { chain input { type filter hook input priority 0; tcp dport 10000 drop; }; }'";
    let leave_subnet = format!("sed -i s/{}/10.66.0.5/ /etc/vipcast.yaml", lan::vip());
    let restore_files = "install -m 600 vipcast.yaml vipcast.key /etc/";
    for (machine, slip, repair, symptom) in [
        (witness, close_port, "nft delete table inet slip", "server3"),
        (backup, "openssl rand -hex 32 >/etc/vipcast.key", restore_files, "server3"),
        (backup, leave_subnet.as_str(), restore_files, "outside the subnets"),
    ] {
        machine.run(slip)?;
        let output = backup.run(&format!("{RECORD_SYSTEMCTL}\n! {{\n{switch}\n}}"))?;
        ensure!(!output.contains("called systemctl"), "keepalived was stopped after `{slip}`: {output}");
        let is_reported = output.lines().any(|line| !line.starts_with("ok") && line.contains(symptom));
        ensure!(is_reported, "nothing reports {symptom:?} after `{slip}`: {output}");
        machine.run(repair)?;
    }
    Ok(())
}

/// Gives each machine its configuration, the key and the example files, and installs them as the guide does.
fn install_files(machines: &[Node]) -> Result<()> {
    let [_, install, _] = &blocks(PAGE, members::SECTION, "sh")?[..] else { bail!("unexpected code blocks in {PAGE}") };
    let config = blocks(PAGE, members::SECTION, "yaml")?.concat();
    let vip_line = blocks(PAGE, SECTION, "yaml")?.concat();
    let config = adapt_members(&config).replace(&format!("vip: {}\n", lan::vip()), &vip_line);
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples");
    let key = machines.first().context("there is no machine")?.run("openssl rand -hex 32")?;
    for (number, machine) in node_numbers().zip(machines) {
        machine.write("vipcast.yaml", &config.replace(&local_peer(FIRST_NODE), &local_peer(number)))?;
        machine.write("vipcast.key", key.trim())?;
        machine.run(&format!("cp {}/* .\n{install}", examples.display()))?;
    }
    Ok(())
}

/// The only node that has the VIP with the guide's prefix length.
fn owner(site: &Site) -> Result<u8> {
    let mut owners = Vec::new();
    for number in node_numbers() {
        let addresses = site.node(number)?.exec("ip", &["address", "show", "dev", Net::Data.device()])?;
        if addresses.contains(&format!("inet {}/24 ", lan::vip())) {
            owners.push(number);
        }
    }
    let [owner] = owners[..] else { bail!("these nodes have the VIP: {owners:?}") };
    Ok(owner)
}
