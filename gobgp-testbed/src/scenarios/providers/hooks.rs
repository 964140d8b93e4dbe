//! Scenario 75: hooks on gaining and losing a VIP. The Equinix Metal mock stands in for a provider's floating IP API.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::events::event;
use crate::expect::{DEBUG_LEVEL, STATUS_PORT, neighbor_host, print_timing};
use crate::host::Host;
use crate::http_status::SERVICE_UNAVAILABLE;
use crate::lab::Net;
use crate::nodes::{Fault, Nodes};
use crate::outcome::timing;
use crate::parts::metal::{self, Effect, Metal, TOKEN};
use crate::parts::probe::Probe;
use crate::parts::prometheus::wait_alert;
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;
use crate::support::control::{BOOT, Control};
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

/// Appends a record such as "n1 loss VIP PID" to the file `$1`, and hangs on n3 after a gain. `$2` is the event.
const SCRIPT: &str = r#"echo "$VIPCAST_NODE $2 $VIPCAST_VIP$bgp_peerpass $$" >>"$1"
[ "$VIPCAST_NODE $2" != "n3 gain" ] || exec sleep 600"#;
/// A gap between replies that a busy machine can cause.
const MAX_GAP: Duration = Duration::from_millis(500);
const PING_INTERVAL: Duration = Duration::from_millis(10);
/// The value of `--hookTimeout`, in seconds.
const HOOK_TIMEOUT: u8 = 3;
/// The floating IP is a reservation of a single address.
const RESERVATION_LENGTH: u8 = 32;
/// The provider's project has no devices besides the nodes.
const OTHER_DEVICES: usize = 0;
/// The status field with the other healthy candidates, in the order of preference.
const CANDIDATES: &str = "/leadership/fit_others";

/// The node with the highest priority, whose gain hook is an HTTPS request.
const PREFERRED_NODE: u8 = 1;
/// The node with the second priority, whose gain hook hangs.
const HANGING_NODE: u8 = 3;
/// The node without a priority.
const LAST_NODE: u8 = 2;

/// A member in ARP mode whose hooks append to `record_file`. The priorities rank n1 first and n3 second.
fn spec(site: &Site, number: u8, record_file: &Path) -> VipcastSpec {
    let command = json!(["/bin/sh", "-c", SCRIPT, "hook", record_file, "{{event}}"]);
    // The script records `$bgp_peerpass`, so no record matches if a hook inherits the password.
    site.spec(number, &[])
        .without("bgp")
        .switch("arp")
        .flag("interface", Net::Data.device())
        .flag("address", lan::vip())
        .member_election(number)
        .lease_timer_only()
        .flag("log", DEBUG_LEVEL)
        .flag("nodePriority", "n1=200,n3=150")
        .env("bgp_peerpass", "not-for-hooks")
        .flag("gainHookCommand", &command)
        .flag("lossHookCommand", &command)
        .flag("hookTimeout", HOOK_TIMEOUT)
}

/// The preferred node n1 assigns a floating IP through an HTTPS hook. All other hooks run [`SCRIPT`].
pub(super) fn run(site: &mut Site) -> Result<()> {
    let vip = lan::vip();

    // The provider fails at first, with the token in its error message.
    let state = metal::state(OTHER_DEVICES, &[(&vip.to_string(), RESERVATION_LENGTH)]);
    let api = Metal::start(site, &state)?;
    api.set_faults(&[metal::Fault::always("POST", Effect::Status(SERVICE_UNAVAILABLE, TOKEN))])?;
    let record_file = site.node(PREFERRED_NODE)?.file("hooks.txt");
    let headers = site.node(PREFERRED_NODE)?.file("headers");
    fs::write(&record_file, "")?;
    fs::write(&headers, format!("X-Auth-Token: {TOKEN}\n"))?;

    let n1_spec = spec(site, PREFERRED_NODE, &record_file)
        .without("gainHookCommand")
        .switch("startAsLeader")
        .flag("failbackDelay", 0)
        .flag("gainHookURL", format!("{}/devices/{}/ips", api.url(), metal::device(PREFERRED_NODE)))
        .flag("gainHookBody", r#"{"address": "{{vip}}"}"#)
        .flag("hookCA", api.ca.display())
        .flag("hookHeadersFile", headers.display());
    let mut nodes = Nodes::default();
    nodes.start(site, PREFERRED_NODE, n1_spec)?;
    for number in [LAST_NODE, HANGING_NODE] {
        let spec = spec(site, number, &record_file);
        nodes.start(site, number, spec)?;
    }

    let probe = Probe::start(&neighbor_host(site)?, vip, PING_INTERVAL)?;
    probe.wait_reply(PREFERRED_NODE, clock::now(), TIMEOUT)?;
    expect_retries(site, &nodes, &api)?;
    expect_handovers(site, &nodes, &probe, &record_file)?;
    expect_priority_after_expiry(site, &mut nodes, &record_file)
}

/// Moves the VIP from n1 to n3, whose gain hook hangs, and then to n2.
fn expect_handovers(site: &Site, nodes: &Nodes, probe: &Probe, record_file: &Path) -> Result<()> {
    // Shutdown waits for the loss hook, and the successor's hanging gain hook does not delay the handover.
    Control::of(site.node(PREFERRED_NODE)?).wait(BOOT, CANDIDATES, &json!(["n3", "n2"]))?;
    fs::write(record_file, "")?;
    let stopped_at = clock::now();
    nodes.vipcast(PREFERRED_NODE)?.terminate(TIMEOUT)?;
    expect_recorded(record_file, "n1 loss")?;
    probe.wait_reply(HANGING_NODE, stopped_at, TIMEOUT)?;
    let timeout_event = event("hook_failed").mentions(format!("timed out after {HOOK_TIMEOUT} s"));
    nodes.vipcast(HANGING_NODE)?.wait_log(&timeout_event, TIMEOUT)?;
    wait::until("the retry of the gain hook", TIMEOUT, || {
        let attempts = expect_recorded(record_file, "n3 gain")?;
        ensure!(attempts.len() > 1, "none yet");
        Ok(())
    })?;

    // Losing the VIP kills the gain hook that still hangs.
    let n3_control = Control::of(site.node(HANGING_NODE)?);
    let drained_at = clock::now();
    n3_control.run_ok(&["drain"])?;
    probe.wait_reply(LAST_NODE, drained_at, TIMEOUT)?;
    wait::until("the loss hook to replace the gain hook", TIMEOUT, || {
        expect_recorded(record_file, "n3 loss")?;
        let mut gain_pids = expect_recorded(record_file, "n3 gain")?;
        gain_pids.retain(|pid| Path::new("/proc").join(pid).exists());
        ensure!(gain_pids.is_empty(), "the processes {gain_pids:?} remain");
        expect_recorded(record_file, "n2 gain")
    })?;

    let outage = probe.longest_gap(stopped_at, clock::now())?;
    print_timing("longest gap between replies in two handovers with a hanging hook", outage);
    timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
    n3_control.run_ok(&["undrain"])?;
    Ok(())
}

/// n1 retries its HTTPS hook while the provider fails, and reports the failure. The provider's error message echoes the
/// token, which must appear in no output.
fn expect_retries(site: &Site, nodes: &Nodes, api: &Metal) -> Result<()> {
    let node = site.node(PREFERRED_NODE)?;
    let control = Control::of(node);
    control.wait(BOOT, "/hooks/failing/0/reason", &json!("HTTP 503 Service Unavailable"))?;
    let metrics = wait::until("the metric", TIMEOUT, || {
        let text = get_page(node, "/metrics")?;
        ensure!(text.contains("\nvipcast_hooks_failing 1\n"), "vipcast_hooks_failing is not 1");
        Ok(text)
    })?;
    wait_alert(&site.lab.nodes, "VipcastHookFailing", "instance", &[&format!("n1:{STATUS_PORT}")], TIMEOUT)?;

    // The metrics only count failures. The other outputs show the reason.
    let reports = [get_page(node, "/")?, get_page(node, "/status")?, control.run(&["status"])?.out];
    ensure!(reports.iter().all(|text| text.contains("HTTP 503")), "the reports are {reports:#?}");

    // The hook succeeds once the provider recovers.
    api.set_faults(&[])?;
    control.wait(BOOT, "/hooks/attempts/gain/success", &json!(1))?;
    ensure!(api.holder(lan::vip())? == Some(PREFERRED_NODE), "the floating IP is not assigned to n1");

    // The token is masked in every output.
    nodes.vipcast(PREFERRED_NODE)?.wait_log(&event("hook_output").mentions("***"), TIMEOUT)?;
    let log = nodes.vipcast(PREFERRED_NODE)?.output();
    let leak = reports.into_iter().chain([metrics, log]).find(|text| text.contains(TOKEN));
    ensure!(leak.is_none(), "the token is in {leak:?}");
    Ok(())
}

/// Fetches a page from vipcast's status port on a node.
fn get_page(node: &Host, path: &str) -> Result<String> {
    node.exec("curl", &["-sSf", "--max-time", "10", &format!("http://127.0.0.1:{STATUS_PORT}{path}")])
}

/// n1 fails back and is killed. Without heartbeats, n2 and n3 see its lease expire at the same time, and n3
/// must claim it first because of its priority.
fn expect_priority_after_expiry(site: &mut Site, nodes: &mut Nodes, record_file: &Path) -> Result<()> {
    let n1_spec = spec(site, PREFERRED_NODE, record_file).flag("failbackDelay", 0);
    nodes.start(site, PREFERRED_NODE, n1_spec)?;
    wait::until("n1 to gain the VIP again", TIMEOUT, || {
        expect_recorded(record_file, "n1 gain")?;
        expect_recorded(record_file, "n2 loss")
    })?;
    Control::of(site.node(LAST_NODE)?).wait(BOOT, CANDIDATES, &json!(["n3"]))?;

    fs::write(record_file, "")?;
    nodes.inject(site, PREFERRED_NODE, Fault::Killed)?;
    // A busy machine can change the order, so the wrong successor is only a missed timing bound.
    wait::until("a successor's gain hook", TIMEOUT, || {
        expect_recorded(record_file, "n3 gain").or_else(|_| expect_recorded(record_file, "n2 gain"))
    })?;
    timing!(expect_recorded(record_file, "n3 gain").is_ok(), "n2 claimed the lease before n3");
    Ok(())
}

/// Expects a record of [`SCRIPT`] for `node_and_event`, such as "n1 loss". Returns the process IDs of all such records.
fn expect_recorded(record_file: &Path, node_and_event: &str) -> Result<Vec<String>> {
    let text = fs::read_to_string(record_file)?;
    let prefix = format!("{node_and_event} {} ", lan::vip());
    let pids: Vec<String> = text.lines().filter_map(|line| line.strip_prefix(&prefix)).map(str::to_owned).collect();
    ensure!(!pids.is_empty(), "no {prefix:?} in {text:?}");
    Ok(pids)
}
