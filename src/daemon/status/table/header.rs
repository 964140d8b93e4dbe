//! The labelled lines at the top of `vipcast status`: findings, leases, health, drain state and configuration. Pure.

use super::age;
use super::text::Text;
use crate::daemon::status::document::{
    Configuration, Drain, HealthReport, Leadership, Mode, NodeStatus, Role, TimedMessage, health_state, state_label,
};
use crate::daemon::status::failover::Failover;
use crate::daemon::status::features::{self, CONTINUATION};

pub(super) fn add_header(text: &mut Text, status: &NodeStatus) {
    let uptime = age(&status.started);
    text.line("", &format!("vipcast {} on {}, up {uptime}, {}", status.vipcast, status.node, status.time));
    text.findings(status.findings.iter().map(|finding| (finding, String::new())));

    add_leases(text, status);
    add_health(text, &status.health);
    text.field("drain", &describe_drain(&status.drain));
    for (label, line) in features::describe(status) {
        text.field(label, &line);
    }
    add_configuration(text, &status.configuration);
    text.blank();
}

fn add_leases(text: &mut Text, status: &NodeStatus) {
    match (&status.leadership, status.mode) {
        (Some(leadership), _) => add_main_lease(text, leadership, status),
        (None, Mode::Anycast) => text.field("lease", "none: every node announces (anycast)"),
        (None, Mode::Lease) if status.other_leases.is_empty() => text.field("lease", "election not started"),
        (None, Mode::Lease) => text.field("lease", "several, spread over the nodes"),
    }
    for leadership in &status.other_leases {
        text.field(CONTINUATION, &lease_line(leadership, &status.node));
    }

    if let Some(line) = status.failover.as_ref().and_then(Failover::describe) {
        text.field(CONTINUATION, &format!("failover {line}"));
    }
}

fn add_main_lease(text: &mut Text, leadership: &Leadership, NodeStatus { node, peers, .. }: &NodeStatus) {
    let Leadership { role, last_holder, fit_others, handover, .. } = leadership;
    text.field("lease", &lease_line(leadership, node));
    if let Some(last) = last_holder {
        // Routes are fenced if routers prefer those of later leaders. That concerns only BGP.
        let fence = if peers.is_empty() {
            ""
        } else if last.fenced {
            " (its routes are fenced)"
        } else {
            " (not vipcast, so its routes are not fenced)"
        };
        text.field(CONTINUATION, &format!("previous leader: {}{fence}", last.node));
    }
    if !fit_others.is_empty() {
        text.field(CONTINUATION, &format!("healthy candidates: {}", fit_others.join(", ")));
    } else if *role == Role::Holder {
        text.field(CONTINUATION, "no other healthy candidate");
    }
    if let Some(handover) = handover {
        text.field(CONTINUATION, handover);
    }
}

fn lease_line(leadership: &Leadership, node: &str) -> String {
    format!("{}: {}", leadership.lease, describe_lease(leadership, node))
}

/// Describes who holds a lease, and for how long.
pub(crate) fn describe_lease(leadership: &Leadership, node: &str) -> String {
    let Leadership { role, holder, term, seconds_left, since, .. } = leadership;
    let time_left = seconds_left.map(|left| format!(", {left:.1} s left")).unwrap_or_default();
    let term = term.map(|term| format!(", term {term}")).unwrap_or_default();
    let holder = holder.as_deref().unwrap_or("no known node");
    let message = match role {
        Role::Holder => format!("held by this node, {node}{term}{time_left}"),
        Role::Follower => format!("held by {holder}"),
        Role::Standby => format!("held by {holder}; this node is its standby{time_left}"),
        Role::Twin => format!("held by another process with this node's name, {node}: stop one of them"),
    };
    format!("{message}, for {}", age(since))
}

fn add_health(text: &mut Text, health: &HealthReport) {
    let state = if health.state == health_state::UNCHECKED {
        "not checked".to_owned()
    } else {
        format!("{} for {}", state_label(&health.state), age(&health.since))
    };
    match &health.reason {
        Some(reason) => text.field("health", &format!("{state}: {reason}")),
        None => text.field("health", &state),
    }

    if let Some(TimedMessage { at, text: error }) = &health.last_error {
        text.field(CONTINUATION, &format!("last failure {} ago: {error}", age(at)));
    }
}

/// Describes who has drained the node, and whether the drain is complete.
pub(crate) fn describe_drain(drain: &Drain) -> String {
    if !drain.drained {
        return "no".to_owned();
    }
    let cause = match (drain.by_hand, drain.cordoned) {
        (true, true) => "manual and cordoned",
        (false, true) => "cordoned",
        (_, false) => "manual",
    };
    let persistence = if drain.persistent { ", persistent" } else { "" };
    let since = drain.since.as_ref().map(|since| format!(" for {}", age(since))).unwrap_or_default();
    let progress = if drain.done { "complete" } else { "in progress" };
    format!("{cause}{since}{persistence}; {progress}")
}

/// Reports a failed reload or a required restart, if any.
fn add_configuration(text: &mut Text, configuration: &Configuration) {
    let Configuration { since, refused: rejection, needs_restart } = configuration;
    // Only the first line has the label.
    let mut label = "config";
    if let Some(rejection) = rejection {
        let config_age = age(since);
        let failure_age = age(&rejection.since);
        text.field(
            label,
            &format!("reload failed {failure_age} ago; keeping the configuration loaded {config_age} ago"),
        );
        for error in &rejection.mistakes {
            text.field(CONTINUATION, error);
        }
        label = CONTINUATION;
    }
    if !needs_restart.is_empty() {
        text.field(label, &format!("a restart is needed for {}", needs_restart.join(", ")));
    }
}
