//! Scenario 61-resolver: a VIP name resolved through real name servers.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::dhcp::on_the_lan;
use super::expect::figure;
use super::{Run, SOON, Scenario};
use crate::host::Host;
use crate::lab::Net;
use crate::process::Process;
use crate::run::NETNS_FILES;
use crate::site::Site;
use crate::{clock, paths, wait};

pub(super) const RESOLVER: Scenario = Scenario {
    name: "61-resolver",
    shows: "a VIP name resolves through a search domain and a CNAME although the first name server drops packets, and a \
            changed record takes effect when its TTL expires",
    run: Run::Site(run),
};

/// Host numbers. The node is not a shared one, because its resolv.conf outlives the scenario.
const NODE: u8 = 231;
const DROPPING: u8 = 232;
const WORKING: u8 = 233;
const TTL: Duration = Duration::from_secs(8);

fn run(site: &mut Site) -> Result<()> {
    let (node, server) = (site.host("dnsnode", NODE)?, site.host("dns2", WORKING)?);
    site.host("dns1", DROPPING)?
        .nft("table ip dns { chain input { type filter hook input priority 0; policy drop; }; }")?;
    node.names("")?;
    let [first, second] = [DROPPING, WORKING].map(|number| Net::Data.v4(number));
    let resolv_conf = format!("nameserver {first}\nnameserver {second}\nsearch other.test lab.test\n");
    fs::write(Path::new(NETNS_FILES).join(node.namespace()).join("resolv.conf"), resolv_conf)?;
    let [before, after] = [234, 235].map(|number| IpAddr::from(Net::Data.v4(number)));
    let wait_bound = |vip: IpAddr| {
        wait::until(&format!("{vip} to be bound"), SOON, || {
            let bound = node.addresses(Net::Data.device())?;
            ensure!(bound.contains(&vip), "the node has {bound:?}");
            Ok(())
        })
    };

    let (running, started) = (dnsmasq(&server, before)?, clock::now());
    let vipcast = on_the_lan(site.spec(1, &[])).without("bgp").switch("arp").flag("address", "api.cp").start(&node)?;
    wait_bound(before)?;
    figure("the VIP is bound after", clock::since(started));
    drop(running);
    let _running = dnsmasq(&server, after)?;
    wait_bound(after)?;
    ensure!(clock::since(started) >= TTL, "the name was queried again before its TTL expired");
    vipcast.leave(SOON)
}

fn dnsmasq(host: &Host, vip: IpAddr) -> Result<Process> {
    let program = paths::debian("/usr/sbin/dnsmasq", "dnsmasq-base")?;
    host.spawn("dnsmasq", Path::new(&program), |command| {
        command.args(["--keep-in-foreground", "--log-facility=-", "--log-queries", "--conf-file=/dev/null"]);
        command.args(["--user=root", "--pid-file", "--no-resolv", "--no-hosts", "--local=/test/cp/"]);
        command.arg("--cname=api.cp.lab.test,vip.lab.test").arg(format!("--host-record=vip.lab.test,{vip}"));
        command.arg(format!("--local-ttl={}", TTL.as_secs()));
    })
}
