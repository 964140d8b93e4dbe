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

/// The request timeout plus a margin.
const ERROR_TIMEOUT: Duration = Duration::from_secs(20);

/// An API fault, a change to the flags, and the expected log message. `P` stands for the project ID, `#` for a number.
struct Case {
    fault: Option<Fault>,
    spec: fn(Spec) -> Spec,
    line: &'static str,
}

const TOKEN_REJECTED: &str = "failed to list the devices of project P: the API rejected the token (401: Invalid \
    authentication token); set a valid one with --metalKeyFile, --metalKey, \
    --provider-config or PACKET_AUTH_TOKEN";

/// Errors caused by the flags.
const FLAG_ERRORS: &[Case] = &[
    Case { fault: None, spec: |spec| spec.env("PACKET_AUTH_TOKEN", WRONG_TOKEN), line: TOKEN_REJECTED },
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

/// Errors caused by the API.
const API_ERRORS: &[Case] = &[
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

/// An interrupted response. Only the prefix of the message is checked, because the rest comes from the HTTP library.
struct Interruption {
    effect: Effect,
    prefix: &'static str,
}

const INTERRUPTIONS: &[Interruption] = &[
    Interruption { effect: Effect::Disconnect, prefix: "failed to list the devices of project P: " },
    Interruption {
        effect: Effect::Truncate,
        prefix: "failed to list the devices of project P: failed to read the response: ",
    },
];

/// Uses Elastic IP mode, which queries the API at startup and so needs no Kubernetes cluster.
fn spec(site: &Site, metal: &Metal) -> Spec {
    with_metal_api(site.spec(1, &[]), metal)
        .without("bgp")
        .without("leaderElection=false")
        .switch("leaderElection")
        .flag("k8sConfigPath", "/nowhere/admin.conf")
        .env("bgp_enable", "false")
}

pub(super) fn errors_are_reported(site: &mut Site) -> Result<()> {
    let (address, cidr) = block();
    let metal = Metal::start(site, &state(0, &[(&address, cidr)]))?;

    // Run this first, because it would count a delayed request from another case as a retry.
    honors_retry_after(site, &metal)?;
    for case in FLAG_ERRORS.iter().chain(API_ERRORS) {
        expect_error(site, &metal, case)?;
    }
    for interruption in INTERRUPTIONS {
        expect_interruption(site, &metal, interruption)?;
    }

    let output = first_error(site, &metal, &[], |spec| spec.without("metalCA"))?;
    let expected =
        "(behind a TLS proxy, set --metalCA to its CA certificate; otherwise check the host name in --metalAPI)";
    ensure!(output.ends_with(expected), "unexpected error without the CA: {output:?}");
    Ok(())
}

fn expect_error(site: &mut Site, metal: &Metal, case: &Case) -> Result<()> {
    let mut expected = with_project_id(case.line);
    let mut output = first_error(site, metal, case.fault.as_slice(), case.spec)?;

    // Ignore the response's length and the position of the syntax error.
    if case.line.contains('#') {
        output = without_numbers(&output, PROJECT);
        expected = without_numbers(&expected, PROJECT);
    }
    ensure!(output == expected, "got\n{output:?}\ninstead of\n{expected:?}");
    Ok(())
}

fn expect_interruption(site: &mut Site, metal: &Metal, interruption: &Interruption) -> Result<()> {
    let expected = with_project_id(interruption.prefix);
    let fault = Fault::always(DEVICES, interruption.effect);
    let output = first_error(site, metal, &[fault], |spec| spec)?;

    println!("    cut off: {}", output.trim_start_matches("failed to list the devices of project "));
    ensure!(output.starts_with(&expected) && output.len() > expected.len(), "got {output:?}");
    Ok(())
}

fn with_project_id(template: &str) -> String {
    template.replace(" P:", &format!(" {PROJECT}:"))
}

/// Starts vipcast and returns the message of its first Elastic IP error.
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

/// After a 429 with `Retry-After: 3`, vipcast sends no request during that time and then recovers.
fn honors_retry_after(site: &mut Site, metal: &Metal) -> Result<()> {
    metal.set_faults(&[Fault { times: Some(1), ..Fault::always(DEVICES, Effect::RateLimit(3)) }])?;
    let earlier_requests = metal.requests().len();
    let vipcast = site.vipcast(1, &spec(site, metal))?;
    vipcast.wait_log(&event("elastic_ip_failed").mentions("429").mentions("3 s"), ERROR_TIMEOUT)?;

    let mark = vipcast.log().mark();
    wait::holds("no request before Retry-After", Duration::from_millis(2500), || {
        let requests = metal.requests().split_off(earlier_requests);
        ensure!(requests.len() == 1, "{requests:#?}");
        Ok(())
    })?;
    vipcast.wait_log_since(mark, &event("metal_device_found").field("device", device(1)), ERROR_TIMEOUT)?;

    let (status, list) = metal.request("GET", &format!("/projects/{PROJECT}/ips"), None)?;
    let is_unassigned = list.pointer("/ip_addresses/0/assignments") == Some(&json!([]));
    ensure!(status == 200 && is_unassigned, "a node without the lease assigned {VIP}: {list}");
    vipcast.kill();
    Ok(())
}
