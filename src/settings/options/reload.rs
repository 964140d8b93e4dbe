//! The reload rules that several rows of the option table share, because their options set the same fields.
//!
//! Each constant detects a change that needs a restart, and gives the name under which the status reports it. Each
//! function copies the settings that a reload can apply from the `new` configuration to the `running` one.

use super::declaration::Restart;
use crate::{BgpConfig, Config};

pub(super) const MODES: Restart = Restart::named("--bgp, --arp, --table and --vipSubnet", |old, new| {
    old.bgp.is_on != new.bgp.is_on
        || old.arp != new.arp
        || old.table != new.table
        || old.prefix_lengths != new.prefix_lengths
});

pub(super) const ELECTION: Restart =
    Restart::named("--leaderElection (vip_leaderelection) and the lease settings", |old, new| {
        old.election != new.election || old.lease_store != new.lease_store
    });

pub(super) const VIP_LEASES: Restart =
    Restart::named("the assignment of VIPs to leases", |old, new| old.vip_leases != new.vip_leases);

pub(super) const BALANCERS: Restart = Restart::named("load balancers", |old, new| old.balancers != new.balancers);

pub(super) const SERVICES: Restart = Restart::named("--services (svc_enable) and its related settings", |old, new| {
    old.services != new.services
        || old.services_lease != new.services_lease
        || old.selects_interface != new.selects_interface
});

pub(super) const HEALTH: Restart = Restart::named(
    "--controlPlaneHealthCheckAddress (control_plane_health_check_address) and the other health check settings",
    |old, new| old.health != new.health,
);

/// Providers start only once.
pub(super) const PROVIDERS: Restart =
    Restart::named("--annotations, --metal, VIP host names and node label overrides", |old, new| {
        !old.has_same_providers(new) || old.eip != new.eip
    });

pub(super) const ELECTED_AS: Restart =
    Restart::named("--localAS (bgp_as), and therefore all BGP settings", changes_elected_as);

/// The lease records the holder's AS, and the AS-path fence depends on it.
fn changes_elected_as(old: &Config, new: &Config) -> bool {
    old.election.is_some() && old.bgp.local_as != new.bgp.local_as
}

pub(super) fn vips(running: &mut Config, new: &Config) {
    // Elastic IPs are fixed at startup.
    if running.eip.is_none() {
        running.vips.clone_from(&new.vips);
    }
    // They describe what kube-vip has left before the start, so a change is no reason for a restart.
    running.kube_vip_masks.clone_from(&new.kube_vip_masks);
}

/// Either change needs a restart (`MODES`, `ELECTED_AS`), so all other BGP settings wait with it.
pub(super) fn defers_bgp(running: &Config, new: &Config) -> bool {
    running.bgp.is_on != new.bgp.is_on || changes_elected_as(running, new)
}

/// The peers and the local BGP settings were validated together, so they change together.
pub(super) fn bgp(running: &mut Config, new: &Config) {
    if defers_bgp(running, new) {
        return;
    }
    // These two settings change only with a restart.
    let BgpConfig { standby, as_path_fence, .. } = running.bgp;
    running.bgp = BgpConfig { standby, as_path_fence, ..new.bgp.clone() };
}
