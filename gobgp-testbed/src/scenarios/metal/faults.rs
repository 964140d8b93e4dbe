//! Reporting of Equinix Metal API errors.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::super::expect::expect_not_logged;
use super::{TOKEN, WRONG_TOKEN, block, with_metal_api};
use crate::events::{event, field};
use crate::lab::VIP;
use crate::parts::metal::{Effect, Fault, Metal, PROJECT, device, state};
use crate::parts::vipcast::Spec;
use crate::site::Site;
use crate::wait;

/// The longest request, and some more.
const ERROR_TIMEOUT: Duration = Duration::from_secs(20);

/// A fault, what else is in the flags, and the line; `P` stands for the project.
struct Case {
    fault: Option<Fault>,
    spec: fn(Spec) -> Spec,
    line: &'static str,
}

const REFUSED: &str = "failed to list the devices of project P: the API rejected the token (401: Invalid authentication token); set a \
     valid one with --metalKeyFile, --metalKey, --provider-config or PACKET_AUTH_TOKEN";

/// The flags alone are wrong.
const FLAGS: &[Case] = &[
    Case { fault: None, spec: |spec| spec.env("PACKET_AUTH_TOKEN", WRONG_TOKEN), line: REFUSED },
    Case {
        fault: None,
        spec: |spec| spec.without("metalProjectID").flag("metalProject", "other"),
        line: "failed to find the project: project \"other\" not found (the token can read bare metal); set \
             --metalProjectID (vip_packetprojectid), or use a token with access to it",
    },
    Case {
        fault: None,
        spec: |spec| spec.flag("metalProjectID", "00000000-0000-4000-8000-000000000000"),
        line: "failed to list the devices of project 00000000-0000-4000-8000-000000000000: not found, or not visible \
             to this token (404: Not found)",
    },
    Case {
        fault: None,
        spec: |spec| spec.flag("metalDevice", "n9"),
        line: "failed to find this node's device: no device in the project is named n9 (found N1.example.com, \
             N2.example.com, N3.example.com); set --metalDevice (metal_device) to this node's ID",
    },
    Case {
        fault: None,
        spec: |spec| spec.flag("address", "10.88.0.41"),
        line: "failed to find the Elastic IP 10.88.0.41: no IP reservation in the project contains 10.88.0.41 (found \
             10.88.0.40/32); reserve an Elastic IP, or correct --address",
    },
    Case {
        fault: None,
        spec: |spec| spec.flag("metalCA", "/nowhere/ca.crt"),
        line: "failed to list the devices of project P: --metalCA (metal_ca) /nowhere/ca.crt: no such file; check \
               the path and that it is mounted into the pod",
    },
];

const DEVICES: &str = "GET /metal/v1/projects/";

/// The API has a fault.
const FAULTS: &[Case] = &[
    Case {
        fault: Some(Fault::always(DEVICES, Effect::Status(403, "You are not authorized"))),
        spec: |spec| spec,
        line: "failed to list the devices of project P: permission denied (403: You are not authorized); use a \
             read-write user or project token",
    },
    Case {
        fault: Some(Fault::always(DEVICES, Effect::Status(503, "maintenance"))),
        spec: |spec| spec,
        line: "failed to list the devices of project P: API server error (503: maintenance)",
    },
    Case {
        fault: Some(Fault { times: Some(1), ..Fault::always(DEVICES, Effect::RateLimit(2)) }),
        spec: |spec| spec,
        line: "failed to list the devices of project P: API rate limit exceeded (429: Too many requests); retrying in \
             2 s",
    },
    Case {
        fault: Some(Fault::always(DEVICES, Effect::InvalidJson)),
        spec: |spec| spec,
        line: "failed to list the devices of project P: invalid API response of # bytes (line 1, column #)",
    },
    Case {
        fault: Some(Fault::always(DEVICES, Effect::Delay(Duration::from_secs(12)))),
        spec: |spec| spec,
        line: "failed to list the devices of project P: timed out after 10s",
    },
];

/// What is cut off: the words are those of the libraries.
const CUTS: &[(Effect, &str)] = &[
    (Effect::Disconnect, "failed to list the devices of project P: "),
    (Effect::Truncate, "failed to list the devices of project P: failed to read the response: "),
];

/// In Elastic IP mode, as the API is asked there before anything is to be moved. There is no Kubernetes here.
fn spec(site: &Site, metal: &Metal) -> Spec {
    with_metal_api(site.spec(1, &[]), metal)
        .without("bgp")
        .without("leaderElection=false")
        .switch("leaderElection")
        .flag("k8sConfigPath", "/nowhere/admin.conf")
        .env("bgp_enable", "false")
}

pub(super) fn each_is_named(site: &mut Site) -> Result<()> {
    let (address, cidr) = block();
    let metal = Metal::start(site, &state(0, &[(&address, cidr)]))?;
    // First: a late answer to another case would be taken for a request.
    honors_retry_after(site, &metal)?;
    let with = |fault: &Option<Fault>| fault.iter().cloned().collect::<Vec<_>>();
    for Case { fault, spec: change, line } in FLAGS.iter().chain(FAULTS) {
        let expected = line.replace(" P:", &format!(" {PROJECT}:"));
        let output = first_error(site, &metal, &with(fault), *change)?;
        // What the answer is long and where it ends is no matter.
        let output = if line.contains('#') { without_numbers(&output, PROJECT) } else { output };
        let expected = if line.contains('#') { without_numbers(&expected, PROJECT) } else { expected };
        ensure!(output == expected, "got\n{output:?}\ninstead of\n{expected:?}");
    }
    for (what, beginning) in CUTS {
        let expected = beginning.replace(" P:", &format!(" {PROJECT}:"));
        let output = first_error(site, &metal, &[Fault::always(DEVICES, *what)], |spec| spec)?;
        println!("    cut off: {}", output.trim_start_matches("failed to list the devices of project "));
        ensure!(output.starts_with(&expected) && output.len() > expected.len(), "got {output:?}");
    }
    let output = first_error(site, &metal, &[], |spec| spec.without("metalCA"))?;
    let expected =
        "(behind a TLS proxy, set --metalCA to its CA certificate; otherwise check the host name in --metalAPI)";
    ensure!(output.ends_with(expected), "unexpected error without the CA: {output:?}");
    Ok(())
}

/// The first error that is about the API, without time and target.
fn first_error(site: &mut Site, metal: &Metal, faults: &[Fault], change: impl Fn(Spec) -> Spec) -> Result<String> {
    metal.set_faults(faults)?;
    let spec = change(spec(site, metal));
    let vipcast = site.vipcast(1, &spec)?;
    let line = vipcast.wait_log(&event("elastic_ip_failed").level("ERROR"), ERROR_TIMEOUT)?;
    vipcast.alive()?;
    expect_not_logged(&vipcast, &[TOKEN, WRONG_TOKEN])?;
    metal.set_faults(&[])?;
    vipcast.kill();
    field(&line, "message").context(line)
}

fn without_numbers(text: &str, keep: &str) -> String {
    text.replace(keep, "P").chars().filter(|c| !c.is_ascii_digit() && *c != '#').collect()
}

/// After 429 with a rest of 3 s nothing is asked for so long, and all is well then.
fn honors_retry_after(site: &mut Site, metal: &Metal) -> Result<()> {
    metal.set_faults(&[Fault { times: Some(1), ..Fault::always("GET /metal/v1/projects/", Effect::RateLimit(3)) }])?;
    let known = metal.requests().len();
    let vipcast = site.vipcast(1, &spec(site, metal))?;
    vipcast.wait_log(&event("elastic_ip_failed").mentions("429").mentions("3 s"), ERROR_TIMEOUT)?;
    let mark = vipcast.log().mark();
    wait::holds("the rest that the API asked for", Duration::from_millis(2500), || {
        let asked = metal.requests().split_off(known);
        ensure!(asked.len() == 1, "{asked:#?}");
        Ok(())
    })?;
    vipcast.wait_log_since(mark, &event("metal_device_found").field("device", device(1)), ERROR_TIMEOUT)?;
    let (status, list) = metal.request("GET", &format!("/projects/{PROJECT}/ips"), None)?;
    let none = list.pointer("/ip_addresses/0/assignments") == Some(&json!([]));
    ensure!(status == 200 && none, "who is no holder assigns nothing: {VIP}: {list}");
    vipcast.kill();
    Ok(())
}
