//! Validation: turns raw options into a [`Config`], or reports all errors at once.
//!
//! Each submodule validates the options of one feature. Its validators read options through the [`Reader`], record
//! their errors there, and return a [`Validated`] setting. A validator keeps such results in variables and applies `?`
//! as late as it can, so that one error does not hide the next. A function that merely consults another setting takes
//! it as an `Option`, which is `None` if that setting is invalid.

mod addresses;
mod balancers;
mod bgp;
mod control;
mod effects;
mod egress;
mod enabled;
mod facts;
mod failover;
mod fallback;
mod fences;
mod health;
mod health_url;
mod hooks;
mod identity;
mod lease;
mod lease_store;
mod lease_timers;
mod local_modes;
mod logging;
mod members;
mod metal;
mod metallb;
mod modes;
mod next_hops;
mod node_names;
mod passwords;
mod peer_options;
mod peers;
mod priority;
mod provided;
mod reader;
mod selectors;
mod services;
mod sources;
mod timings;
mod unused;
mod vip_options;
mod vips;

pub(crate) use addresses::is_vip_host_name;
pub use addresses::{is_valid_vip, parse_vip as virtual_ip};
pub(super) use addresses::{parse_control_plane_vip, quote_redacted};
pub use facts::HostFacts;

use std::path::PathBuf;

use super::finding::bounded;
use super::options::{
    ANSWER_PING, ARP_BURST_RATE, DRAIN_ON_CORDON, EXCLUDE_LABEL, HEARTBEAT_PORT, INTERFACE, KUBECONFIG,
    KUBERNETES_ADDRESS, NODE_LABELING, PORT, PREFER_WORKERS, PRESERVE_VIP, PUBLIC_STATUS, RETURN_PATH,
    SERVICES_HOLDOVER, SHARE_CONTROL_PLANE_VIP, SetOptions,
};
use super::{Config, ConfigErrors, Diagnostic, MetalConfig, ProviderConfig, RawConfig};
use reader::{Reader, Validated};
use vips::ControlPlaneVips;

/// Which of the daemon's subcommands was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// `manager`.
    Manager,
    /// `start`, which implies `--controlplane`.
    Start,
    /// `service`, an older name of `manager`.
    Service,
}

/// A valid configuration.
#[derive(Clone, Debug)]
pub struct Checked {
    /// The configuration.
    pub config: Config,
    /// Warnings about questionable settings.
    pub warnings: Vec<Diagnostic>,
    /// Notes about options that have no effect, as in kube-vip.
    pub notes: Vec<Diagnostic>,
}

/// Validates raw options and builds the configuration.
///
/// # Errors
/// All errors, each with the option's names, its value and the expected form. Passwords are never included.
pub fn check(raw: &RawConfig, command: Command, facts: &HostFacts) -> Result<Checked, ConfigErrors> {
    let mut raw = raw.clone();
    // The loop ends because each pass removes at least one invalid setting.
    loop {
        match check_strictly(&raw, command, facts) {
            Ok(Checked { config, warnings, notes }) => {
                return Ok(Checked { config, warnings: bounded(warnings), notes: bounded(notes) });
            }
            Err(errors) => {
                let reader = Reader::new(&raw, facts);
                raw = fallback::without_tolerated(&reader, &errors).ok_or_else(|| ConfigErrors(bounded(errors)))?;
            }
        }
    }
}

/// One validation pass, in which even the invalid settings that [`fallback`] tolerates are errors.
fn check_strictly(raw: &RawConfig, command: Command, facts: &HostFacts) -> Result<Checked, Vec<Diagnostic>> {
    let mut reader = Reader::new(raw, facts);
    let config = validate(&mut reader, command);
    // Also validate the booleans that nothing else reads.
    reader.check_switches();
    reader.finish(config)
}

fn validate(reader: &mut Reader<'_>, command: Command) -> Validated<Config> {
    enabled::check_mode_switches(reader)?;
    modes::check_modes(reader, command)?;
    let mut config = assemble(reader, command)?;

    // These checks combine several options, so they need a complete configuration.
    health::keep_timeout_without_client(&mut config);
    timings::warn_of_slow_timers(reader, &config);
    fences::reject_contradictions(reader, &config);
    fences::warn_if_ineffective(reader, &config);
    failover::check_graceful_restart(reader, &config);
    failover::restrict_holdover(reader, &mut config);
    priority::reset_without_election(reader, &mut config);
    hooks::warn_of_pitfalls(reader, &config);
    unused::note_unused(reader, &config, command);
    Ok(config)
}

/// Runs every validator before it gives up, so that all errors are reported at once.
#[expect(clippy::too_many_lines, reason = "two lines for each field, without logic")]
fn assemble(reader: &mut Reader<'_>, command: Command) -> Validated<Config> {
    // The addresses, and how they are bound.
    let has_control_plane = enabled::has_control_plane(reader, command);
    let ControlPlaneVips { vips, names, subnets } =
        if has_control_plane { vips::parse_control_plane_vips(reader) } else { ControlPlaneVips::NONE };
    let prefix_lengths = local_modes::parse_prefix_lengths(reader, &subnets);
    let interface = reader.interface(&INTERFACE);
    let api_port = reader.number(&PORT);
    let arp = local_modes::parse_arp(reader);
    let table = local_modes::parse_table(reader);

    // The elections, and the features that depend on them.
    let election = if has_control_plane { lease::parse_control_plane_lease(reader) } else { Ok(None) };
    let store = lease_store::parse_lease_store(reader);
    let balancers = balancers::parse_balancers(reader, store.as_ref().ok());
    let valid_election = election.as_ref().ok().and_then(Option::as_ref);
    let services = services::parse_services(reader, command, valid_election);
    let valid_vips = vips.as_deref().unwrap_or_default();
    let health = if has_control_plane { health::parse_health_check(reader, api_port, valid_vips) } else { Ok(None) };

    // The per-VIP settings, and BGP.
    let vip_options = vip_options::parse_vip_options(reader, &vips);
    let vip_leases = lease::resolve_vip_leases(reader, &vip_options, &election);
    let annotations = provided::parse_annotations(reader);
    let bgp = bgp::parse_bgp(reader, valid_vips, vip_options.as_ref().ok());

    // The node, and its endpoints.
    let node_name = identity::resolve_node_name(reader);
    node_names::check_overrides(reader, node_name.as_deref().unwrap_or_default());
    let metal = metal::parse_metal(reader, node_name.as_deref().ok());
    let eip = metal::resolve_eip(reader, &metal, &election);
    let kubeconfig = PathBuf::from(reader.required_text(&KUBECONFIG)?);
    let control_socket = control::parse_socket_path(reader);
    let health_port = control::parse_health_port(reader);
    let http = control::parse_metrics_address(reader);
    let has_public_status = reader.switch(&PUBLIC_STATUS);
    let labels_node = reader.switch(&NODE_LABELING);
    let drain_on_cordon = reader.switch(&DRAIN_ON_CORDON);
    let log = logging::parse_log_config(reader);

    // Failover, and the optional features. Errors are reported in the order of these calls.
    let arp_burst_rate = reader.number(&ARP_BURST_RATE);
    let bgp_fence = fences::parse_mode(reader);
    let bgp_origin = fences::parse_origin(reader);
    let graceful_restart = failover::parse_graceful_restart(reader);
    let kube_proxy_health = services::parse_kube_proxy_health(reader);
    let symmetric_return_path = reader.switch(&RETURN_PATH);
    let honors_exclude_label = metallb::implied_switch(reader, &EXCLUDE_LABEL);
    let metallb_namespace = metallb::parse_namespace(reader, store.as_ref().ok());
    let shares_control_plane_vip = reader.switch(&SHARE_CONTROL_PLANE_VIP);
    let prefers_workers = reader.switch(&PREFER_WORKERS);
    let answers_ping = reader.switch(&ANSWER_PING);
    let valid_services = services.as_ref().ok().and_then(Option::as_ref);
    let heartbeat_interval = failover::parse_heartbeat_interval(reader, valid_election, valid_services);
    let heartbeat_port = reader.number(&HEARTBEAT_PORT);
    let preserves_vip = reader.switch(&PRESERVE_VIP);
    let services_holdover = reader.switch(&SERVICES_HOLDOVER);
    let keep_connections = egress::parse_keep_connections(reader);
    let services_lease = valid_services.and_then(|services| services::lease_without_election(reader, services));
    let priority = priority::parse_priority(reader, node_name.as_deref().unwrap_or_default());
    let hooks = hooks::parse_hooks(reader);
    let egress = egress::parse_egress(reader);

    Ok(Config {
        node_name: node_name?,
        vips: vips?,
        names,
        has_unserved_address: !has_control_plane && reader.raw.has_address_without_switch(),
        vip_attributes: vip_options?.attributes,
        vip_leases: vip_leases?,
        prefix_lengths: prefix_lengths?,
        kube_vip_masks: local_modes::kube_vip_masks(reader),
        interface: interface?,
        api_port: api_port?,
        bgp: bgp?,
        arp: arp?,
        table: table?,
        provider: select_provider(reader, annotations?, metal?),
        eip,
        has_file: reader.raw.file().is_some(),
        depends_on_labels: reader.raw.file().is_some_and(|file| file.depends_on_labels),
        election: election?,
        lease_store: store?,
        balancers: balancers?,
        services: services?,
        health: health?,
        kubeconfig,
        kubernetes_addr: reader.raw.get(&KUBERNETES_ADDRESS).text.to_owned(),
        control_socket: control_socket?,
        health_port: health_port?,
        http: http?,
        has_public_status: has_public_status?,
        labels_node: labels_node?,
        drain_on_cordon: drain_on_cordon?,
        log: log?,
        arp_burst_rate: arp_burst_rate?,
        graceful_restart: graceful_restart?,
        bgp_fence: bgp_fence?,
        bgp_origin: bgp_origin?,
        symmetric_return_path: symmetric_return_path?,
        selects_interface: services::selects_interface(reader),
        honors_exclude_label: honors_exclude_label?,
        shares_control_plane_vip: shares_control_plane_vip?,
        prefers_workers: prefers_workers?,
        answers_ping: answers_ping?,
        metallb_namespace: metallb_namespace?,
        kube_proxy_health: kube_proxy_health?,
        heartbeat_interval: heartbeat_interval?,
        heartbeat_port: heartbeat_port?,
        preserves_vip: preserves_vip?,
        services_holdover: services_holdover?,
        keep_connections: keep_connections?,
        services_lease,
        priority: priority?,
        hooks: hooks?,
        egress: egress?,
        options: SetOptions::new(reader.raw),
    })
}

/// The configured provider, if any. A provider supplies BGP peers, so it is not used without BGP.
fn select_provider(
    reader: &Reader<'_>,
    annotations: Option<ProviderConfig>,
    metal: Option<MetalConfig>,
) -> Option<ProviderConfig> {
    if enabled::has_bgp(reader) { annotations.or(metal.map(ProviderConfig::Metal)) } else { None }
}
