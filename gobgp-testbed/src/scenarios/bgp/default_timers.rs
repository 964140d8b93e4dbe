//! Scenario 10: the BGP timers of a node that sets none, and routers that have a minimum hold time.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::anycast::wait_ecmp;
use crate::clock;
use crate::events::event;
use crate::expect::{SessionWatch, VIP_ADDRESS, peer_name, print_timing};
use crate::json::Lookup as _;
use crate::lab::{Cut, Net, node_address};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::{PREFIX, Site, step};
use crate::support::control::Control;
use crate::support::preflight::{Verdict, inspect};
use crate::wait::{self, TIMEOUT};

const NODES: [u8; 3] = [1, 2, 3];
const PING_INTERVAL: Duration = Duration::from_millis(10);
/// The offered hold time.
const HOLD_TIME: Duration = Duration::from_secs(12);
/// Longer than the hold time.
const ROUTER_STALL: Duration = Duration::from_secs(14);
const SWITCH_OUTAGE: Duration = Duration::from_secs(4);
/// How much longer than a fault itself an outage may last.
const MARGIN: Duration = Duration::from_millis(400);

/// A router with its own default timers. BIRD then turns a node away for a minute after an error.
fn start_router(site: &mut Site, kind: RouterKind) -> Result<Rc<Router>> {
    let usual = RouterConfig::new(kind);
    site.router(kind, RouterConfig { multipath: true, has_ordinary_policy: true, default_error_wait: true, ..usual })
}

fn spec_without_timers(site: &Site, node: u8, routers: &[&Router]) -> VipcastSpec {
    site.spec(node, routers).without("bgpHoldTimer").without("bgpKeepAliveInterval")
}

/// Three anycast nodes that peer with BIRD and FRR, and a client behind FRR.
struct Anycast {
    bird: Rc<Router>,
    frr: Rc<Router>,
    vipcasts: Vec<Rc<Process>>,
    probe: Probe,
}

/// Sessions outlast a stalled router and a short outage of the switch. Routers still drop a failed node within 12.4 s.
pub(super) fn faults(site: &mut Site) -> Result<()> {
    let anycast = Anycast::start(site)?;
    step("BIRD gets no CPU", || anycast.stall_bird())?;
    step("the switch passes nothing", || anycast.cut_nodes(site))?;
    step("a node loses power", || anycast.power_off(site))
}

impl Anycast {
    fn start(site: &mut Site) -> Result<Self> {
        let bird = start_router(site, RouterKind::Bird)?;
        let frr = start_router(site, RouterKind::Frr)?;
        let mut vipcasts = Vec::new();
        for node in NODES {
            let spec = spec_without_timers(site, node, &[&bird, &frr]);
            vipcasts.push(site.vipcast(node, &spec)?);
        }
        wait_ecmp(&bird, &NODES)?;
        wait_ecmp(&frr, &NODES)?;

        site.lab.client_via(RouterKind::Frr.number())?;
        let probe = Probe::start(&site.lab.client, VIP_ADDRESS, PING_INTERVAL)?;
        let anycast = Self { bird, frr, vipcasts, probe };
        wait::until("a ping reply", TIMEOUT, || anycast.responder())?;
        Ok(anycast)
    }

    /// The node that has answered the last ping.
    fn responder(&self) -> Result<u8> {
        self.probe.replies()?.last().and_then(|reply| reply.node).context("no node has answered")
    }

    fn watch_sessions(&self) -> Vec<SessionWatch<'_>> {
        let mut watches = Vec::new();
        for vipcast in &self.vipcasts {
            watches.extend([&self.bird, &self.frr].map(|router| SessionWatch::new(vipcast, router.kind().address())));
        }
        watches
    }

    fn stall_bird(&self) -> Result<()> {
        let watches = self.watch_sessions();
        self.bird.freeze()?;
        expect_sessions_for(ROUTER_STALL, &watches)?;
        self.bird.thaw()?;
        // BIRD's own hold timers have expired meanwhile.
        wait_ecmp(&self.bird, &NODES)?;
        expect_sessions_for(SWITCH_OUTAGE, &watches)
    }

    fn cut_nodes(&self, site: &Site) -> Result<()> {
        let watches = self.watch_sessions();
        let routers = [self.bird.host(), self.frr.host()];
        let start = clock::now();
        routers.iter().try_for_each(|host| site.lab.cut(host, Net::Data, Cut::Both))?;
        expect_sessions_for(SWITCH_OUTAGE, &watches)?;
        routers.iter().try_for_each(|host| site.lab.heal(host, Net::Data, Cut::Both))?;

        // TCP retransmits late, so a session can still expire after the cut.
        expect_sessions_for(HOLD_TIME, &watches)?;
        let outage = self.probe.longest_gap(start, clock::now())?;
        print_timing("outage for a cut of 4 s", outage);
        timing!(outage <= SWITCH_OUTAGE + MARGIN, "the outage lasted {outage:?}");
        Ok(())
    }

    fn power_off(&self, site: &Site) -> Result<()> {
        let failed = self.responder()?;
        let survivors: Vec<u8> = NODES.into_iter().filter(|node| *node != failed).collect();
        let vipcast = self.vipcasts.get(usize::from(failed) - 1).context("no such node")?;

        let start = clock::now();
        vipcast.freeze()?;
        site.lab.power_off(site.node(failed)?)?;
        vipcast.kill();
        wait_ecmp(&self.bird, &survivors)?;
        let at_bird = clock::since(start);
        let reply = wait::until("another node to answer", TIMEOUT, || {
            self.probe.first_takeover_reply(failed, start)?.context("none has")
        })?;
        let behind_frr = reply.received.saturating_sub(start);
        wait_ecmp(&self.frr, &survivors)?;

        for (label, time) in [("power loss to BIRD's new route", at_bird), ("outage behind FRR", behind_frr)] {
            print_timing(label, time);
            timing!(time <= HOLD_TIME + MARGIN, "{label}: {time:?}");
        }
        Ok(())
    }
}

fn expect_sessions_for(duration: Duration, watches: &[SessionWatch<'_>]) -> Result<()> {
    wait::holds("the sessions to stay up", duration, || watches.iter().try_for_each(SessionWatch::expect_unchanged))
}

/// A router that rejects a hold time gets 30 s and then 90 s. Only a configured time is reported.
pub(super) fn minimum_hold_time(site: &mut Site) -> Result<()> {
    let frr = start_router(site, RouterKind::Frr)?;
    let [first, second, third] = NODES.map(|node| spec_without_timers(site, node, &[&frr]));

    set_minimum(&frr, 20)?;
    expect_check(site, 1, &first, Verdict::Good)?;
    expect_session(site, &frr, 1, &first, 30, &[])?;
    let second = second.flag("bgpHoldTimer", 9);
    expect_check(site, 2, &second, Verdict::Warning)?;
    expect_session(site, &frr, 2, &second, 30, &["hold_time_raised"])?;

    set_minimum(&frr, 60)?;
    let vipcast = expect_session(site, &frr, 3, &third, 90, &[])?;
    vipcast.terminate(TIMEOUT)?;

    set_minimum(&frr, 120)?;
    site.vipcast(3, &third)?;
    Control::of(site.node(3)?).wait_finding_instead_of("open_rejected", "hold_time_raised")
}

fn set_minimum(frr: &Router, seconds: u16) -> Result<()> {
    let instance = format!("router bgp {}", frr.asn());
    frr.configure_bgpd(&["configure terminal", &instance, &format!("bgp minimum-holdtime {seconds}")]).map(drop)
}

fn expect_check(site: &Site, node: u8, spec: &VipcastSpec, expected: Verdict) -> Result<()> {
    let findings = inspect(site.node(node)?, spec)?;
    let peer = findings.checks.get(&format!("peer {}", peer_name(RouterKind::Frr.address())));
    ensure!(peer.is_some_and(|peer| peer.verdict == expected), "`check` reports {peer:?}");
    Ok(())
}

/// Starts vipcast, and waits for its route, this hold time and exactly these findings.
fn expect_session(
    site: &mut Site,
    frr: &Router,
    node: u8,
    spec: &VipcastSpec,
    hold_seconds: u16,
    findings: &[&str],
) -> Result<Rc<Process>> {
    let started = clock::now();
    let vipcast = site.vipcast(node, spec)?;
    wait::until(&format!("a route from n{node}"), TIMEOUT, || {
        let paths = frr.paths(PREFIX)?;
        ensure!(paths.iter().any(|path| path.next_hop == node_address(node)), "the paths are {paths:?}");
        Ok(())
    })?;
    print_timing(&format!("start to a route with a hold time of {hold_seconds} s"), clock::since(started));

    let control = Control::of(site.node(node)?);
    control.wait(started, "/peers/0/hold_time_seconds", &json!(hold_seconds))?;
    wait::until(&format!("the findings {findings:?}"), TIMEOUT, || {
        let status = control.status(started)?;
        let codes: Vec<&str> = status.items_at("/findings").iter().map(|finding| finding.text_at("/code")).collect();
        ensure!(codes == findings, "the findings are {codes:?}");
        Ok(())
    })?;
    let errors = vipcast.logged(&event("finding").mentions("open_rejected"));
    ensure!(errors.is_empty(), "a fallback was reported as an error: {errors:?}");
    Ok(vipcast)
}
