//! Publishes the grants for addresses that need no election, because every eligible node advertises them.

use super::publish_grant;
use crate::health::monitor::Conditions;
use vipcast_base::vip::{Condition, Facts, NodeHealth, Nodes};
use vipcast_ownership_core::election::grant_without_election;
use vipcast_runtime::publish;
use vipcast_settings::Config;

/// Starts the tasks that publish the grants for addresses without an election.
pub(super) fn spawn(
    config: &Config,
    facts: &publish::Sender<Facts>,
    conditions: &Conditions,
    drained: publish::Receiver<bool>,
) {
    if config.election.is_none() {
        let fail_open = config.health.as_ref().is_some_and(|check| check.fail_open);
        tokio::spawn(advertise_while_healthy(conditions.for_control_plane.clone(), fail_open, facts.clone()));
    }
    if config.services.is_some() {
        tokio::spawn(advertise_unless_drained(drained, facts.clone()));
    }
}

/// Without an election, every healthy node advertises the control-plane VIPs.
async fn advertise_while_healthy(
    mut condition: publish::Receiver<Condition>,
    fail_open: bool,
    facts: publish::Sender<Facts>,
) {
    loop {
        let health = condition.get_and_update().health;
        publish_grant(&facts, Nodes::Healthy, grant_without_election(health, fail_open));
        if condition.changed().await.is_err() {
            return;
        }
    }
}

/// Without an election, every node that is not drained advertises Service addresses.
async fn advertise_unless_drained(mut drained: publish::Receiver<bool>, facts: publish::Sender<Facts>) {
    loop {
        let health = if *drained.get_and_update() { NodeHealth::Drained } else { NodeHealth::Healthy };
        let fail_open = false;
        publish_grant(&facts, Nodes::All, grant_without_election(health, fail_open));
        if drained.changed().await.is_err() {
            return;
        }
    }
}
