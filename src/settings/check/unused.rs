//! Notes about options that need a control-plane VIP or an election, in a configuration that has none.

use super::enabled;
use super::reader::Reader;
use crate::options::{
    Group, HEARTBEAT_INTERVAL, HEARTBEAT_PORT, LEADER_ELECTION, LEASE_DURATION, OPTIONS, RENEW_DEADLINE, RETRY_PERIOD,
    Spec, VIP_OPTIONS,
};
use crate::{Command, Config, Election};

pub(super) fn note_unused(reader: &mut Reader<'_>, config: &Config, command: Command) {
    if !enabled::has_control_plane(reader, command) {
        note_control_plane_options(reader, config);
    } else if config.election.is_none() && config.services.is_none() {
        let specs = [&LEASE_DURATION, &RENEW_DEADLINE, &RETRY_PERIOD, &HEARTBEAT_INTERVAL, &HEARTBEAT_PORT];
        note_if_set(reader, specs, "has no effect without leader election; every healthy node announces the VIP");
    }
}

/// For a process that serves only Services.
fn note_control_plane_options(reader: &mut Reader<'_>, config: &Config) {
    let health_options = OPTIONS.iter().copied().filter(|spec| spec.group == Group::Health);
    note_if_set(reader, health_options.chain([&VIP_OPTIONS]), "has no effect without --controlplane");

    let is_unelected = config.services.as_ref().is_some_and(|services| services.election == Election::None);
    if is_unelected && enabled::is_on(reader, &LEADER_ELECTION) {
        let text = "does not apply to Services with --bgp, so every node announces them; use --servicesElection";
        reader.note(&LEADER_ELECTION, text);
    }
}

fn note_if_set(reader: &mut Reader<'_>, specs: impl IntoIterator<Item = &'static Spec>, text: &str) {
    for spec in specs {
        if !reader.is_default(spec) {
            reader.note(spec, text);
        }
    }
}
