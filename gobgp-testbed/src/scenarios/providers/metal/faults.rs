//! Reporting of Equinix Metal API errors.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{start_api_with_elastic_ip, with_metal_api};
use crate::events::{event, field};
use crate::expect::expect_not_logged;
use crate::lab::VIP;
use crate::parts::metal::{Effect, Fault, Metal, PROJECT, TOKEN, device};
use crate::parts::vipcast::{NO_ELECTION_SWITCH, VipcastSpec};
use crate::site::Site;
use crate::wait;

/// A token that the API does not know.
const WRONG_TOKEN: &str = "battery-staple-token";

/// The request timeout plus a margin.
const ERROR_TIMEOUT: Duration = Duration::from_secs(20);
/// A response time beyond the request timeout of 10 s.
const SLOW_RESPONSE: Duration = Duration::from_secs(12);
/// The `Retry-After` header of a rate-limited response, in seconds.
const RETRY_AFTER: u64 = 3;
/// Most of [`RETRY_AFTER`]. The rest allows for the time until the scenario sees the error.
const RETRY_AFTER_OBSERVATION: Duration = Duration::from_millis(2500);

/// Placeholders in an expected message, for the project ID and for any number.
const PROJECT_PLACEHOLDER: &str = "{project}";
const NUMBER_PLACEHOLDER: char = '#';

/// A cause of an error, and the message that vipcast must log for it.
struct Case {
    /// The fault that the mock API injects, if the error is caused by the API.
    fault: Option<Fault>,
    /// Breaks the configuration, if the error is caused by a flag.
    configure: fn(VipcastSpec) -> VipcastSpec,
    /// May contain [`PROJECT_PLACEHOLDER`] and [`NUMBER_PLACEHOLDER`].
    message: &'static str,
}

const TOKEN_REJECTED: &str = "failed to list the devices of project {project}: the API rejected the token (401: \
    Invalid authentication token); set a valid one with --metalKeyFile, --metalKey, --provider-config or \
    PACKET_AUTH_TOKEN";

/// Errors caused by the flags.
const FLAG_ERRORS: &[Case] = &[
    Case { fault: None, configure: |spec| spec.env("PACKET_AUTH_TOKEN", WRONG_TOKEN), message: TOKEN_REJECTED },
    Case {
        fault: None,
        configure: |spec| spec.without("metalProjectID").flag("metalProject", "other"),
        message: "failed to find the project: project \"other\" not found (the token can read bare metal); set \
             --metalProjectID (vip_packetprojectid), or use a token with access to it",
    },
    Case {
        fault: None,
        configure: |spec| spec.flag("metalProjectID", "00000000-0000-4000-8000-000000000000"),
        message: "failed to list the devices of project 00000000-0000-4000-8000-000000000000: not found, or not \
             visible to this token (404: Not found)",
    },
    Case {
        fault: None,
        configure: |spec| spec.flag("metalDevice", "n9"),
        message: "failed to find this node's device: no device in the project is named n9 (found N1.example.com, \
             N2.example.com, N3.example.com); set --metalDevice (metal_device) to this node's ID",
    },
    Case {
        fault: None,
        configure: |spec| spec.flag("address", "10.88.0.41"),
        message: "failed to find the Elastic IP 10.88.0.41: no IP reservation in the project contains 10.88.0.41 \
             (found 10.88.0.40/32); reserve an Elastic IP, or correct --address",
    },
    Case {
        fault: None,
        configure: |spec| spec.flag("metalCA", "/nowhere/ca.crt"),
        message: "failed to list the devices of project {project}: --metalCA (metal_ca) /nowhere/ca.crt: no such \
             file; check the path and that it is mounted into the pod",
    },
];

/// The start of the request that lists the devices, which is the first that vipcast sends.
const LIST_DEVICES: &str = "GET /metal/v1/projects/";

/// Errors caused by the API.
const API_ERRORS: &[Case] = &[
    Case {
        fault: Some(Fault::always(LIST_DEVICES, Effect::Status(403, "You are not authorized"))),
        configure: |spec| spec,
        message: "failed to list the devices of project {project}: permission denied (403: You are not authorized); \
             use a read-write user or project token",
    },
    Case {
        fault: Some(Fault::always(LIST_DEVICES, Effect::Status(503, "maintenance"))),
        configure: |spec| spec,
        message: "failed to list the devices of project {project}: API server error (503: maintenance)",
    },
    Case {
        fault: Some(Fault { times: Some(1), ..Fault::always(LIST_DEVICES, Effect::RateLimit(2)) }),
        configure: |spec| spec,
        message: "failed to list the devices of project {project}: API rate limit exceeded (429: Too many requests); \
             retrying in 2 s",
    },
    Case {
        fault: Some(Fault::always(LIST_DEVICES, Effect::InvalidJson)),
        configure: |spec| spec,
        message: "failed to list the devices of project {project}: invalid API response of # bytes (line 1, column #)",
    },
    Case {
        fault: Some(Fault::always(LIST_DEVICES, Effect::Delay(SLOW_RESPONSE))),
        configure: |spec| spec,
        message: "failed to list the devices of project {project}: timed out after 10s",
    },
];

/// An interrupted response. Only the prefix of the message is checked, because the rest comes from the HTTP library.
struct Interruption {
    effect: Effect,
    prefix: &'static str,
}

const INTERRUPTIONS: &[Interruption] = &[
    Interruption { effect: Effect::Disconnect, prefix: "failed to list the devices of project {project}: " },
    Interruption {
        effect: Effect::Truncate,
        prefix: "failed to list the devices of project {project}: failed to read the response: ",
    },
];

/// Uses Elastic IP mode, which queries the API at startup and so needs no Kubernetes cluster. The election
/// is on, but its kubeconfig does not exist, so the node never leads.
pub(super) fn spec(site: &Site, metal: &Metal) -> VipcastSpec {
    with_metal_api(site.spec(1, &[]), metal)
        .without("bgp")
        .without(NO_ELECTION_SWITCH)
        .switch("leaderElection")
        .flag("k8sConfigPath", "/nowhere/admin.conf")
        .env("bgp_enable", "false")
}

/// Starts a new vipcast for each cause, and checks the first error that it logs.
pub(crate) fn errors_are_reported(site: &mut Site) -> Result<()> {
    let metal = start_api_with_elastic_ip(site, &[])?;

    // Run this first, because it would count a delayed request from another case as a retry.
    for effect in [Effect::RateLimit(RETRY_AFTER), Effect::RateLimitReset(RETRY_AFTER)] {
        expect_retry_after_honored(site, &metal, effect)?;
    }
    for case in FLAG_ERRORS.iter().chain(API_ERRORS) {
        expect_error(site, &metal, case)?;
    }
    for interruption in INTERRUPTIONS {
        expect_interruption(site, &metal, interruption)?;
    }

    // Without the mock's CA, the error suggests both possible remedies.
    let message = first_error(site, &metal, &[], |spec| spec.without("metalCA"))?;
    let expected =
        "(behind a TLS proxy, set --metalCA to its CA certificate; otherwise check the host name in --metalAPI)";
    ensure!(message.ends_with(expected), "unexpected error without the CA: {message:?}");
    Ok(())
}

fn expect_error(site: &mut Site, metal: &Metal, case: &Case) -> Result<()> {
    let mut expected = with_project_id(case.message);
    let mut message = first_error(site, metal, case.fault.as_slice(), case.configure)?;

    // Ignore the response's length and the position of the syntax error.
    if case.message.contains(NUMBER_PLACEHOLDER) {
        message = without_numbers(&message);
        expected = without_numbers(&expected);
    }
    ensure!(message == expected, "got\n{message:?}\ninstead of\n{expected:?}");
    Ok(())
}

fn expect_interruption(site: &mut Site, metal: &Metal, interruption: &Interruption) -> Result<()> {
    let expected = with_project_id(interruption.prefix);
    let fault = Fault::always(LIST_DEVICES, interruption.effect);
    let message = first_error(site, metal, &[fault], |spec| spec)?;

    println!("    interrupted response: {}", message.trim_start_matches("failed to list the devices of project "));
    ensure!(message.starts_with(&expected) && message.len() > expected.len(), "got {message:?}");
    Ok(())
}

fn with_project_id(template: &str) -> String {
    template.replace(PROJECT_PLACEHOLDER, PROJECT)
}

/// Starts vipcast and returns the message of its first Elastic IP error.
fn first_error(
    site: &mut Site,
    metal: &Metal,
    faults: &[Fault],
    configure: impl Fn(VipcastSpec) -> VipcastSpec,
) -> Result<String> {
    metal.set_faults(faults)?;
    let spec = configure(spec(site, metal));
    let vipcast = site.vipcast(1, &spec)?;

    let line = vipcast.wait_log(&event("elastic_ip_failed").level("ERROR"), ERROR_TIMEOUT)?;
    vipcast.alive()?;
    expect_not_logged(&vipcast, &[TOKEN, WRONG_TOKEN])?;

    metal.set_faults(&[])?;
    vipcast.kill();
    field(&line, "message").context(line)
}

/// Removes all digits and [`NUMBER_PLACEHOLDER`]s. The project ID is masked first, so that its digits still count.
fn without_numbers(text: &str) -> String {
    let masked = text.replace(PROJECT, PROJECT_PLACEHOLDER);
    masked.chars().filter(|c| !c.is_ascii_digit() && *c != NUMBER_PLACEHOLDER).collect()
}

/// After a 429 that names a delay, vipcast sends no request during that time and then recovers.
fn expect_retry_after_honored(site: &mut Site, metal: &Metal, effect: Effect) -> Result<()> {
    metal.set_faults(&[Fault { times: Some(1), ..Fault::always(LIST_DEVICES, effect) }])?;
    let earlier_requests = metal.requests().len();
    let vipcast = site.vipcast(1, &spec(site, metal))?;
    vipcast
        .wait_log(&event("elastic_ip_failed").mentions("429").mentions(format!("{RETRY_AFTER} s")), ERROR_TIMEOUT)?;

    let mark = vipcast.log().mark();
    wait::holds("no request before Retry-After", RETRY_AFTER_OBSERVATION, || {
        let requests = metal.requests().split_off(earlier_requests);
        ensure!(requests.len() == 1, "the requests are {requests:#?}");
        Ok(())
    })?;
    vipcast.wait_log_since(mark, &event("metal_device_found").field("device", device(1)), ERROR_TIMEOUT)?;

    // The node cannot reach Kubernetes, so it never leads and must leave the address alone.
    let (status, list) = metal.request("GET", &format!("/projects/{PROJECT}/ips"), None)?;
    let is_unassigned = list.pointer("/ip_addresses/0/assignments") == Some(&json!([]));
    ensure!(status == 200 && is_unassigned, "a node without the lease assigned {VIP}: {list}");
    vipcast.kill();
    Ok(())
}
