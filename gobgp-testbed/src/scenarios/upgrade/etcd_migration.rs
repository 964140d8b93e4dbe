//! Migrates an election in etcd from kube-vip to vipcast and back.
//!
//! The two programs store their elections under different keys. They exclude each other because vipcast follows
//! kube-vip's election, and holds a key in it while it leads.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::events::event;
use crate::expect::{hosts_with, print_timing};
use crate::lab::{Net, management_address};
use crate::outcome::SetupFailed;
use crate::parts::etcd::Etcd;
use crate::parts::pki::Pki;
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;
use crate::support::control::Control;
use crate::support::preflight::Verdict;
use crate::support::store_diagnosis::{LEASE_CHECK, expect_check, wait_reason};
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan, paths};

/// The node on which etcd runs.
const ETCD_NODE: u8 = 3;
/// The key that a leading vipcast holds under kube-vip's election prefix, so that kube-vip keeps waiting.
const GUARD_KEY: &str = "kube-system-plndr-cp-lock/vipcast.kube-system";
/// Longer than the 5 s lease, after which either program would take the VIP.
const PAST_EXPIRY: Duration = Duration::from_secs(7);

/// The VIP moves from kube-vip to vipcast, between two vipcast nodes, and back to kube-vip.
pub(super) fn etcd_migration(site: &mut Site) -> Result<()> {
    let started = clock::now();
    let pki = Pki::create(&site.lab.run.dir().join("etcd-auth-pki"))?;
    let etcd_member = (site.node(ETCD_NODE)?.clone(), management_address(ETCD_NODE));
    let etcd = Etcd::start_with_auth(etcd_member, &pki).context(SetupFailed)?;
    expect_http_ports_diagnosed(site, &etcd, started)?;

    // At first the client may write only kube-vip's keys, and `check` reports that vipcast needs more.
    grant_prefix(&etcd, &pki, "kube-system-plndr-cp-lock/")?;
    let old_leader = start_kube_vip(site, 1, &etcd)?;
    wait_owner(site, 1)?;

    expect_check(site.node(2)?, &spec(2, &etcd), "etcd", Verdict::Wrong, "permission denied")?;

    // With access to the other prefixes, `check` passes and names the leader.
    grant_prefix(&etcd, &pki, "/vipcast/leases/")?;
    grant_prefix(&etcd, &pki, "plndr-cp-lock/")?;
    expect_check(site.node(2)?, &spec(2, &etcd), LEASE_CHECK, Verdict::Good, "kube-vip on n1")?;

    // vipcast follows a kube-vip leader until that exits.
    let n2 = site.vipcast(2, &spec(2, &etcd))?;
    Control::of(site.node(2)?).wait(started, "/leadership/holder", &json!("n1"))?;
    expect_stable_owner(site, 1)?;
    old_leader.term()?;
    let elapsed = wait_owner(site, 2)?;
    print_timing("from stopping the last kube-vip to vipcast's takeover", elapsed);

    // A waiting kube-vip does not take the VIP during a handover between two vipcast nodes.
    let waiting_kube_vip = start_kube_vip(site, 3, &etcd)?;
    waiting_kube_vip.log().wait_line(waiting_kube_vip.start_offset(), &["New leader", "n2"], TIMEOUT)?;
    let n1 = site.vipcast(1, &spec(1, &etcd))?;
    // n2 hands over only to a node that it knows as a healthy candidate.
    Control::of(site.node(2)?).wait(started, "/leadership/fit_others", &json!(["n1"]))?;

    n2.term()?;
    n2.wait_exit(TIMEOUT)?;
    expect_stable_owner(site, 1)?;
    let guard_holder = etcd.ctl_as_root(&pki, &format!("get --print-value-only {GUARD_KEY}"))?;
    ensure!(guard_holder.trim() == "n1", "after the handover the guard key names {guard_holder:?}");

    // It does take over from a vipcast that stops renewing.
    n1.freeze()?;
    let elapsed = wait_owner(site, 3)?;
    print_timing("from freezing vipcast to kube-vip's takeover", elapsed);
    n1.thaw()?;
    Control::of(site.node(1)?).wait(started, "/leadership/holder", &json!("n3"))?;
    ensure!(owners(site)? == [3], "the resumed vipcast took the VIP back");

    n1.kill();
    waiting_kube_vip.term()?;
    waiting_kube_vip.wait_exit(TIMEOUT)?;
    etcd.remove()
}

/// Allows the etcd client to read and write the keys with this prefix.
fn grant_prefix(etcd: &Etcd, pki: &Pki, prefix: &str) -> Result<()> {
    etcd.ctl_as_root(pki, &format!("role grant-permission client --prefix readwrite {prefix}")).map(drop)
}

/// `--etcdEndpoints` names a port of etcd that serves only HTTP, with and without TLS. The log, `status` and `check`
/// name the cause and the remedy.
fn expect_http_ports_diagnosed(site: &mut Site, etcd: &Etcd, started: Duration) -> Result<()> {
    let text = "--listen-client-http-urls port, or a proxy), but the election requires gRPC; set --etcdEndpoints";
    for url in Etcd::http_only_endpoints(management_address(ETCD_NODE)) {
        let spec = spec(2, etcd).flag("etcdEndpoints", url);
        expect_check(site.node(2)?, &spec, "etcd", Verdict::Wrong, text)?;
        let vipcast = site.vipcast(2, &spec)?;
        vipcast.wait_log(&event("api_call_failed").field_has("reason", text), TIMEOUT)?;
        wait_reason(site.node(2)?, started, &[text])?;
        vipcast.terminate(TIMEOUT)?;
    }
    Ok(())
}

/// Flags that kube-vip and vipcast both accept.
fn spec(number: u8, etcd: &Etcd) -> VipcastSpec {
    let spec = VipcastSpec::manager().switch("arp").switch("controlplane").flag("interface", Net::Data.device());
    spec.flag("address", lan::vip()).flag("vipSubnet", 32).flag("nodeName", format!("n{number}")).etcd_election(etcd)
}

fn start_kube_vip(site: &Site, number: u8, etcd: &Etcd) -> Result<Process> {
    site.node(number)?.spawn("kube-vip", &paths::cached("kube-vip")?, |command| {
        command.args(spec(number, etcd).args()).env_clear().env("PATH", paths::SYSTEM_PATH);
    })
}

/// The nodes that have the VIP bound.
fn owners(site: &Site) -> Result<Vec<u8>> {
    hosts_with(&site.lab.nodes, lan::vip())
}

/// Waits until the node binds the VIP, and requires that no other node has it then. Returns the time waited.
fn wait_owner(site: &Site, number: u8) -> Result<Duration> {
    let started = clock::now();
    let owners = wait::until(&format!("n{number} to bind the VIP"), TIMEOUT * 2, || {
        let owners = owners(site)?;
        // Dual ownership ends the wait too, so that a later poll cannot miss it.
        ensure!(owners.contains(&number) || owners.len() > 1, "the owners are {owners:?}");
        Ok(owners)
    })?;
    ensure!(owners == [number], "dual ownership: {owners:?}");
    Ok(clock::since(started))
}

fn expect_stable_owner(site: &Site, number: u8) -> Result<()> {
    wait::holds(&format!("n{number} to remain the only owner"), PAST_EXPIRY, || {
        let owners = owners(site)?;
        ensure!(owners == [number], "the owners are {owners:?}");
        Ok(())
    })
}
