//! Finding the project, the device and the address, by the daemon and by `vipcast check`.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::faults::spec;
use crate::events::event;
use crate::lab::VIP;
use crate::parts::metal::{Effect, Fault, Metal, PROJECT_NAME, device, state};
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;
use crate::wait::TIMEOUT;

const OTHER_PROJECTS: usize = 89;
/// With the nodes, these make a page of 50 too slow for the request timeout of 10 s.
const OTHER_DEVICES: usize = 42;
const TIME_PER_ENTRY: Duration = Duration::from_millis(250);
/// One timeout, and the whole list in smaller pages.
const SLOW_LIST_BOUND: Duration = Duration::from_secs(40);

pub(crate) fn run(site: &mut Site) -> Result<()> {
    let metal = Metal::start(site, &state(OTHER_DEVICES, &[(&VIP.to_string(), 32)]))?;
    check_devices(site, &metal)?;
    load_slow_lists(site, &metal)
}

/// Runs `vipcast check`, and fails unless one of its rows has this verdict and all of these texts.
fn expect_row(site: &Site, spec: &VipcastSpec, verdict: &str, texts: &[&str]) -> Result<()> {
    let check = spec.clone().check().start(site.node(1)?)?;
    check.wait_exit(TIMEOUT)?;
    let output = check.output();
    let has_row = output.lines().any(|row| row.starts_with(verdict) && texts.iter().all(|text| row.contains(text)));
    ensure!(has_row, "no row is {verdict} with {texts:?}:\n{output}");
    Ok(())
}

fn check_devices(site: &Site, metal: &Metal) -> Result<()> {
    let spec = spec(site, metal).flag("nodeName", "n1.test.example");
    // The device is N1.example.com, and has this node's address.
    expect_row(site, &spec, "ok", &["Equinix Metal device", &device(1)])?;
    expect_row(site, &spec, "ok", &["Elastic IP", "is reserved and unassigned"])?;
    expect_row(site, &spec.clone().flag("address", "10.88.0.41"), "ERROR", &["Elastic IP", "no IP reservation"])?;
    expect_row(site, &spec.clone().env("bgp_enable", "true"), "ERROR", &["Equinix Metal BGP", "BGP is not enabled"])?;

    // The filter returns only the other device.
    metal.rename_device(2, "n1.production.example")?;
    expect_row(site, &spec.clone().flag("nodeName", "n1"), "ok", &["Equinix Metal device", &device(1)])?;

    metal.rename_device(1, "renamed")?;
    expect_row(site, &spec, "ERROR", &["no device in the project is named n1.test.example", "--metalDevice"])?;
    let requests = metal.requests();
    ensure!(requests.iter().all(|request| request.contains(" GET ")), "check has made a change: {requests:#?}");
    Ok(())
}

/// The filter finds the project among 90. It misses the device, whose name has capitals, so that list is loaded whole.
fn load_slow_lists(site: &mut Site, metal: &Metal) -> Result<()> {
    metal.rename_device(1, "N1.example.com")?;
    metal.rename_device(2, "N2.example.com")?;
    metal.set_other_projects(OTHER_PROJECTS)?;
    metal.set_faults(&[Fault::always("GET", Effect::DelayPerEntry(TIME_PER_ENTRY))])?;

    let spec = spec(site, metal).without("metalProjectID").flag("metalProject", PROJECT_NAME);
    let vipcast = site.vipcast(1, &spec)?;
    vipcast.wait_log(&event("metal_device_found").field("device", device(1)), SLOW_LIST_BOUND)?;
    let requests = metal.requests();
    let project_lists = requests.iter().filter(|request| request.contains("/projects?")).count();
    ensure!(project_lists == 1, "the requests are {requests:#?}");
    Ok(())
}
