//! Scenario 61-resolver: a VIP name resolved through real name servers.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::expect::print_timing;
use super::{Run, Scenario, TIMEOUT};
use crate::host::Host;
use crate::lab::{Net, node_address};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::process::Process;
use crate::run::NETNS_FILES;
use crate::site::Site;
use crate::{clock, paths};

pub(super) const RESOLVER: Scenario = Scenario {
    name: "61-resolver",
    description: "a VIP name resolves through a search domain, a CNAME and a link-local name server although the first \
         one drops packets, and a changed record takes effect when its TTL expires",
    run: Run::Site(run),
};

/// The host numbers of the name servers.
const DROPPING_SERVER_HOST: u8 = 232;
const WORKING_SERVER_HOST: u8 = 233;
/// The address at which the node queries the working server.
const LINK_LOCAL: &str = "fe80::53";
/// The TTL of its records.
const TTL: Duration = Duration::from_secs(8);

/// The VIP is the short name `api.cp`. The first name server drops all packets, and the second has a link-local
/// address.
fn run(site: &mut Site) -> Result<()> {
    let node = site.node(1)?.clone();
    let server = site.host("dns2", WORKING_SERVER_HOST)?;
    let dropping_server = site.host("dns1", DROPPING_SERVER_HOST)?;
    dropping_server.nft("table ip dns { chain input { type filter hook input priority 0; policy drop; }; }")?;

    node.set_hosts_file("")?;

    let device = Net::Data.device();
    server.ip(&format!("address add {LINK_LOCAL}/64 dev {device} nodad"))?;
    let dropping_address = Net::Data.v4(DROPPING_SERVER_HOST);
    let working_address = format!("{LINK_LOCAL}%{device}");
    let resolv_conf =
        format!("nameserver {dropping_address}\nnameserver {working_address}\nsearch other.test lab.test\n");

    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let [old_vip, new_vip] = [40, 41].map(|number| IpAddr::from([10, 88, 0, number]));
    let wait_advertised = |vip: IpAddr| bird.wait_best(&format!("{vip}/32"), node_address(1), TIMEOUT);

    let first_server = start_dnsmasq(&server, old_vip)?;
    let started = clock::now();
    let file = Path::new(NETNS_FILES).join(node.namespace()).join("resolv.conf");
    fs::write(&file, resolv_conf)?;
    let vipcast = site.vipcast(1, &site.spec(1, &[&bird]).flag("address", "api.cp"));
    let advertise_result = wait_advertised(old_vip);

    // Later scenarios reuse the node. The running process keeps its bind mount of the file.
    fs::remove_file(file)?;
    node.write_etc("resolv.conf", "nameserver 127.0.0.1\n")?;
    let vipcast = vipcast?;
    advertise_result?;
    print_timing("the VIP is advertised after", clock::since(started));

    // The record changes.
    drop(first_server);
    let _second_server = start_dnsmasq(&server, new_vip)?;
    wait_advertised(new_vip)?;
    ensure!(clock::since(started) >= TTL, "the name was queried again before its TTL expired");
    vipcast.terminate(TIMEOUT)
}

/// Starts a name server on which `api.cp.lab.test` is a CNAME for a name with the address `vip`.
fn start_dnsmasq(host: &Host, vip: IpAddr) -> Result<Process> {
    let program = paths::debian("/usr/sbin/dnsmasq", "dnsmasq-base")?;
    host.spawn("dnsmasq", Path::new(&program), |command| {
        command.args(["--keep-in-foreground", "--log-facility=-", "--log-queries", "--conf-file=/dev/null"]);
        command.args(["--user=root", "--pid-file", "--no-resolv", "--no-hosts", "--local=/test/cp/"]);
        command.arg("--cname=api.cp.lab.test,vip.lab.test").arg(format!("--host-record=vip.lab.test,{vip}"));
        command.arg(format!("--local-ttl={}", TTL.as_secs()));
    })
}
