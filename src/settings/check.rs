//! Validation: turns raw options into a [`Config`], or reports all errors at once.
//!
//! A validator returns `None` after it has recorded an error. For an optional feature, `Some(None)` means that the
//! options are valid and the feature is off.

mod balancers;
mod bgp;
mod control;
mod effects;
mod egress;
mod enabled;
mod failover;
mod fallback;
mod fences;
mod health;
mod hooks;
mod item_options;
mod lease;
mod lease_store;
mod local_modes;
mod members;
mod metal;
mod metallb;
mod modes;
mod next_hops;
mod node_names;
mod passwords;
mod peers;
mod priority;
mod provided;
mod reader;
mod services;
mod sources;
mod timings;
mod vips;

pub(super) use vips::{control_plane_vip, quote_redacted};
pub(crate) use vips::{is_name, is_valid_vip, vip as virtual_ip};

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use secrecy::SecretSlice;

use super::options::{
    ARP_BURST_RATE, AS_PATH_FENCE, DRAIN_ON_CORDON, EXCLUDE_LABEL, HEARTBEAT_PORT, INTERFACE, KUBECONFIG,
    KUBERNETES_ADDRESS, LOCAL_PEER, LOG, LOG_FORMAT, METAL_AUTH_TOKEN, METAL_KEY, METAL_KEY_FILE, METAL_PROJECT_ID,
    NODE_LABELING, NODE_NAME, PORT, PRESERVE, PROVIDER_CONFIG, RETURN_PATH, SERVICES_HOLDOVER, SERVICES_INTERFACE,
    SHARE_VIP,
};
use super::scalar::is_dns_subdomain;
use super::{
    Config, ConfigErrors, Finding, LogConfig, LogFormat, LogLevel, MetalConfig, Provided, ProviderConfig, RawConfig,
    password_files,
};
use reader::Reader;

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

/// Why a file could not be read. The caller does the I/O, so it chooses the error type.
pub(crate) type ReadError = Box<dyn std::error::Error + Send + Sync>;

/// Information about the host, collected by the caller so that validation needs no I/O.
#[derive(Debug, Default)]
pub(crate) struct HostFacts {
    /// The host's name.
    pub host_name: Option<String>,
    /// The namespace of the pod's service account, if any.
    pub service_account_namespace: Option<String>,
    /// The content of each file of [`super::password_files`], or why it could not be read.
    pub password_files: BTreeMap<PathBuf, Result<SecretSlice<u8>, ReadError>>,
    /// The host's interface names. If `None`, names are not checked for existence.
    pub interfaces: Option<Vec<String>>,
    /// The host's known addresses.
    pub addresses: Vec<IpAddr>,
    /// The provider data. `None` without a provider, or until its data is complete.
    pub provided: Option<Provided>,
    /// This node's labels; `None`: not known.
    pub node_labels: Option<BTreeMap<String, String>>,
    /// The addresses of the VIP host names resolved so far.
    pub names: BTreeMap<String, Vec<IpAddr>>,
}

impl HostFacts {
    /// Placeholder facts for validating a configuration meant for another host. All named files and interfaces are
    /// assumed to exist.
    pub(crate) fn elsewhere(raw: &RawConfig) -> Self {
        // The placeholders agree with the other options, so that they cause no conflict warnings.
        let given = |spec| Some(raw.get(spec).text).filter(|text| !text.is_empty());
        let token = given(&METAL_KEY).or(given(&METAL_AUTH_TOKEN)).unwrap_or("token");
        let project = given(&METAL_PROJECT_ID).unwrap_or("00000000-0000-0000-0000-000000000000");

        let mut files = BTreeMap::new();
        for path in password_files(raw) {
            let name = path.to_str();
            let content = if name == given(&PROVIDER_CONFIG) {
                serde_json::json!({"apiKey": token, "projectId": project}).to_string()
            } else if name == given(&METAL_KEY_FILE) {
                token.to_owned()
            } else {
                "password".to_owned()
            };
            files.insert(path, Ok(content.into_bytes().into()));
        }
        Self { host_name: Some("node".to_owned()), password_files: files, ..Self::default() }
    }
}

/// A valid configuration.
#[derive(Clone, Debug)]
pub(crate) struct Checked {
    /// The configuration.
    pub(crate) config: Config,
    /// Warnings about questionable settings.
    pub(crate) warnings: Vec<Finding>,
    /// Notes about options that have no effect, as in kube-vip.
    pub(crate) notes: Vec<Finding>,
}

/// Validates raw options and builds the configuration.
///
/// # Errors
/// All errors, each with the option's names, its value and the expected form. Passwords are never included.
pub(crate) fn check(raw: &RawConfig, command: Command, facts: &HostFacts) -> Result<Checked, ConfigErrors> {
    let mut raw = raw.clone();
    // The loop ends because each pass removes at least one invalid setting.
    loop {
        match check_strictly(&raw, command, facts) {
            Ok(checked) => return Ok(checked),
            Err(errors) => {
                let reader = Reader::new(&raw, facts);
                raw = fallback::without_tolerated(&reader, &errors).ok_or(errors)?;
            }
        }
    }
}

/// One validation pass, in which even the invalid settings that [`fallback`] tolerates are errors.
fn check_strictly(raw: &RawConfig, command: Command, facts: &HostFacts) -> Result<Checked, ConfigErrors> {
    let mut reader = Reader::new(raw, facts);
    let config = validate(&mut reader, command);
    // Also validate the booleans that nothing else reads.
    reader.switches();
    reader.finish(config)
}

fn validate(reader: &mut Reader<'_>, command: Command) -> Option<Config> {
    if !enabled::check_mode_switches(reader) || !modes::check_modes(reader, command) {
        return None;
    }
    let mut config = assemble(reader, command)?;

    // These checks combine several options, so they need a complete configuration.
    timings::warn_of_slow_timers(reader, &config);
    fences::warn_if_ineffective(reader, &config);
    failover::check_graceful_restart(reader, &config);
    failover::restrict_holdover(reader, &mut config);
    priority::reset_without_election(reader, &mut config);
    hooks::warn_of_pitfalls(reader, &config);
    Some(config)
}

/// Runs every validator before it gives up, so that all errors are reported at once. A validator that returns `None`
/// has recorded its error.
#[expect(clippy::too_many_lines, reason = "two lines for each field, without logic")]
fn assemble(reader: &mut Reader<'_>, command: Command) -> Option<Config> {
    let has_control_plane = enabled::has_control_plane(reader, command);
    let (vips, names) = if has_control_plane { vips::vips(reader) } else { (Some(Vec::new()), None) };
    let prefix_lengths = local_modes::prefix_lengths(reader);
    let interface = reader.interface(&INTERFACE);
    let api_port = reader.number(&PORT);
    let arp = local_modes::arp(reader);
    let table = local_modes::table(reader);

    let election = if has_control_plane { lease::lease(reader) } else { Some(None) };
    let store = lease_store::lease_store(reader);
    let balancers = balancers::balancers(reader, store.as_ref());
    let valid_election = election.as_ref().and_then(Option::as_ref);
    let services = services::services(reader, valid_election, has_control_plane);
    let valid_vips = vips.as_deref().unwrap_or_default();
    let health = if has_control_plane { health::health(reader, api_port, valid_vips) } else { Some(None) };

    let vip_options = item_options::vip_options(reader, vips.as_deref());
    let vip_leases = lease::vip_leases(reader, vip_options.as_ref(), election.as_ref());
    let annotations = provided::annotations(reader);
    let bgp = bgp::bgp(reader, valid_vips, vip_options.as_ref());

    let node_name = node_name(reader);
    node_names::check_overrides(reader, node_name.as_deref().unwrap_or_default());
    let metal = metal::metal(reader, node_name.as_deref());
    let eip = metal::eip(reader, metal.as_ref(), election.as_ref());
    let kubeconfig = PathBuf::from(reader.text(&KUBECONFIG)?);
    let control_socket = control::socket(reader);
    let health_port = control::health_port(reader);
    let http = control::http(reader);
    let labels_node = reader.switch(&NODE_LABELING);
    let drain_on_cordon = reader.switch(&DRAIN_ON_CORDON);
    let log = log(reader);

    let arp_burst_rate = reader.number(&ARP_BURST_RATE);
    let graceful_restart = failover::graceful_restart(reader);
    let kube_proxy_health = services::kube_proxy_health(reader);
    let symmetric_return_path = reader.switch(&RETURN_PATH);
    let honors_exclude_label = metallb::implied_switch(reader, &EXCLUDE_LABEL);
    let metallb_namespace = metallb::namespace(reader, store.as_ref());
    let shares_control_plane_vip = reader.switch(&SHARE_VIP);
    let valid_services = services.as_ref().and_then(Option::as_ref);
    let heartbeat_interval = failover::heartbeat_interval(reader, valid_election, valid_services);
    let heartbeat_port = reader.number(&HEARTBEAT_PORT);
    let preserves_vip = reader.switch(&PRESERVE);
    let services_holdover = reader.switch(&SERVICES_HOLDOVER);
    let services_lease = valid_services.and_then(|services| services::member_lease(reader, services));
    let priority = priority::priority(reader, node_name.as_deref().unwrap_or_default());
    let hooks = hooks::hooks(reader);
    let egress = egress::egress(reader);

    Some(Config {
        node_name: node_name?,
        vips: vips?,
        names,
        vip_attributes: vip_options?.attributes,
        vip_leases: vip_leases?,
        prefix_lengths: prefix_lengths?,
        interface: interface?,
        api_port: api_port?,
        bgp: bgp?,
        arp: arp?,
        table: table?,
        provider: provider(reader, annotations?, metal?),
        eip,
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
        labels_node: labels_node?,
        drain_on_cordon: drain_on_cordon?,
        log: log?,
        arp_burst_rate: arp_burst_rate?,
        graceful_restart: graceful_restart?,
        detects_path_fence: reader.text(&AS_PATH_FENCE).is_none(),
        symmetric_return_path: symmetric_return_path?,
        selects_interface: selects_interface(reader),
        honors_exclude_label: honors_exclude_label?,
        shares_control_plane_vip: shares_control_plane_vip?,
        metallb_namespace: metallb_namespace?,
        kube_proxy_health: kube_proxy_health?,
        heartbeat_interval: heartbeat_interval?,
        heartbeat_port: heartbeat_port?,
        preserves_vip: preserves_vip?,
        services_holdover: services_holdover?,
        services_lease,
        priority: priority?,
        hooks: hooks?,
        egress: egress?,
    })
}

/// Whether Service addresses go on the interface of their subnet, which is the default with MetalLB's objects.
fn selects_interface(reader: &Reader<'_>) -> bool {
    match reader.text(&SERVICES_INTERFACE) {
        Some(name) => name == "auto",
        None => enabled::has_metallb(reader),
    }
}

/// A provider supplies BGP peers, so it is not used without BGP.
fn provider(
    reader: &Reader<'_>,
    annotations: Option<ProviderConfig>,
    metal: Option<MetalConfig>,
) -> Option<ProviderConfig> {
    if enabled::has_bgp(reader) { annotations.or(metal.map(ProviderConfig::Metal)) } else { None }
}

/// The configured name or else the host name, in lower case as in kube-vip. In the member election, the member ID takes
/// precedence over the host name.
fn node_name(reader: &mut Reader<'_>) -> Option<String> {
    let configured = reader.text(&NODE_NAME);
    let member = if members::is_selected(reader) { reader.text(&LOCAL_PEER) } else { None };
    let member_id = member.and_then(|member| member.split(':').next());
    let host_name = reader.facts.host_name.as_deref();
    let Some(name) = configured.or(member_id).or(host_name) else {
        return reader.reject(&NODE_NAME, "not set, and the host name is empty; set it to the Kubernetes node name");
    };
    let name = name.to_lowercase();

    if name.is_empty() || name.contains(char::is_control) {
        let origin = if configured.is_some() { "" } else { "not set, and the host name " };
        return reader
            .reject(&NODE_NAME, format!("{origin}{name:?} is not a node name; expected printable characters"));
    }

    // Any printable name works as a lease identity, so this is no error.
    let uses_node = enabled::has_services(reader)
        || enabled::is_on(reader, &NODE_LABELING)
        || enabled::is_on(reader, &DRAIN_ON_CORDON);
    if uses_node && !is_dns_subdomain(&name) {
        let text = format!(
            "{name:?} cannot be the name of a Kubernetes Node, so node labels, cordons and externalTrafficPolicy Local \
             will not work; use the name that kubectl get nodes shows"
        );
        reader.warn(&NODE_NAME, text);
    }
    Some(name)
}

fn log(reader: &mut Reader<'_>) -> Option<LogConfig> {
    let level = level(reader);
    let format = match reader.text(&LOG_FORMAT)? {
        "text" => Some(LogFormat::Text),
        "json" => Some(LogFormat::Json),
        other => reader.reject(&LOG_FORMAT, format!("{other:?} is not a log format; expected text or json")),
    };
    Some(LogConfig { level: level?, format: format? })
}

/// Parses a Go `slog` level, rounding up to the next named level.
fn level(reader: &mut Reader<'_>) -> Option<LogLevel> {
    let text = reader.raw.get(&LOG).text;
    let Ok(number) = text.parse::<i32>() else {
        let expected = "expected -4 (debug), 0 (info), 4 (warn) or 8 (error)";
        return reader.reject(&LOG, format!("{text:?} is not a log level; {expected}"));
    };

    let (level, name) = match number {
        ..=-4 => (LogLevel::Debug, "-4 (debug)"),
        -3..=0 => (LogLevel::Info, "0 (info)"),
        1..=4 => (LogLevel::Warn, "4 (warn)"),
        // Debug and trace before kube-vip v0.8.10.
        5 | 6 => (LogLevel::Debug, "-4 (debug), as in kube-vip before v0.8.10"),
        7.. => (LogLevel::Error, "8 (error)"),
    };
    if !matches!(number, -4 | 0 | 4 | 8) {
        reader.warn(&LOG, format!("{number} is not a standard level; using {name}"));
    }
    Some(level)
}
