//! Scenario 61-resolver: a VIP name resolved through real name servers.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::expect::print_timing;
use crate::host::Host;
use crate::lab::{Net, node_address};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::run::NETNS_FILES;
use crate::site::Site;
use crate::wait::TIMEOUT;
use crate::{clock, paths};

/// The host numbers of the name servers.
const DROPPING_SERVER_HOST: u8 = 232;
const WORKING_SERVER_HOST: u8 = 233;
/// The address at which the node queries the working server.
const LINK_LOCAL: &str = "fe80::53";
/// The TTL of its records.
const TTL: Duration = Duration::from_secs(8);
/// The VIP's name as vipcast gets it. Only the second search domain completes it.
const SHORT_NAME: &str = "api.cp";
/// The addresses in the record, before and after it changes.
const OLD_VIP: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 40);
const NEW_VIP: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 41);

/// The node resolves [`SHORT_NAME`] although its first name server drops all packets, and follows a change.
pub(super) fn run(site: &mut Site) -> Result<()> {
    let node = site.node(1)?.clone();
    let server = site.host("dns2", WORKING_SERVER_HOST)?;
    let dropping_server = site.host("dns1", DROPPING_SERVER_HOST)?;
    dropping_server.nft("table ip dns { chain input { type filter hook input priority 0; policy drop; }; }")?;

    // The name must not resolve through an entry that an earlier scenario has left.
    node.set_hosts_file("")?;
    server.ip(&format!("address add {LINK_LOCAL}/64 dev {} nodad", Net::Data.device()))?;
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;

    let first_server = start_dnsmasq(&server, OLD_VIP)?;
    let started = clock::now();
    let file = Path::new(NETNS_FILES).join(node.namespace()).join("resolv.conf");
    fs::write(&file, resolv_conf())?;
    let spec = site.spec(1, &[&bird]).flag("address", SHORT_NAME);
    let start_result = site.vipcast(1, &spec);
    let advertise_result = wait_advertised(&bird, OLD_VIP);

    // Later scenarios reuse the node, so restore its resolver before returning an error. The running process keeps its
    // bind mount of the file.
    fs::remove_file(file)?;
    node.write_etc("resolv.conf", "nameserver 127.0.0.1\n")?;
    let vipcast = start_result?;
    advertise_result?;
    print_timing("the VIP is advertised after", clock::since(started));

    // The record changes.
    drop(first_server);
    let _second_server = start_dnsmasq(&server, NEW_VIP)?;
    wait_advertised(&bird, NEW_VIP)?;
    ensure!(clock::since(started) >= TTL, "the name was queried again before its TTL expired");
    vipcast.terminate(TIMEOUT)
}

/// Lists the server that drops packets first, and a search domain that yields nothing first.
fn resolv_conf() -> String {
    let dropping_address = Net::Data.v4(DROPPING_SERVER_HOST);
    let working_address = format!("{LINK_LOCAL}%{}", Net::Data.device());
    format!("nameserver {dropping_address}\nnameserver {working_address}\nsearch other.test lab.test\n")
}

fn wait_advertised(router: &Router, vip: Ipv4Addr) -> Result<()> {
    router.wait_best(&format!("{vip}/32"), node_address(1), TIMEOUT).map(drop)
}

/// Starts a name server on which `api.cp.lab.test` is a CNAME for a name with the address `vip`.
fn start_dnsmasq(host: &Host, vip: Ipv4Addr) -> Result<Process> {
    let program = paths::debian("/usr/sbin/dnsmasq", "dnsmasq-base")?;
    host.spawn("dnsmasq", Path::new(&program), |command| {
        command.args(["--keep-in-foreground", "--log-facility=-", "--log-queries", "--conf-file=/dev/null"]);
        command.args(["--user=root", "--pid-file", "--no-resolv", "--no-hosts", "--local=/test/cp/"]);
        command.arg("--cname=api.cp.lab.test,vip.lab.test").arg(format!("--host-record=vip.lab.test,{vip}"));
        command.arg(format!("--local-ttl={}", TTL.as_secs()));
    })
}
