//! Validation: turns raw options into a [`Config`], or reports all errors at once.

mod balancers;
mod bgp;
mod control;
mod effects;
mod egress;
mod enabled;
mod fallback;
mod features;
mod fences;
mod health;
mod hooks;
mod item_options;
mod lease;
mod lease_store;
mod local_modes;
mod members;
mod metal;
mod modes;
mod next_hops;
mod passwords;
mod peers;
mod priority;
mod provided;
mod reader;
mod services;
mod sources;
mod timings;
mod vips;

pub(crate) use vips::{is_name, vip as virtual_ip};

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use secrecy::SecretSlice;

use super::options::{
    DRAIN_ON_CORDON, KUBECONFIG, LOCAL_PEER, LOG, LOG_FORMAT, METAL_AUTH_TOKEN, METAL_KEY, METAL_KEY_FILE,
    METAL_PROJECT_ID, NODE_LABELING, NODE_NAME, PORT, PROVIDER_CONFIG,
};
use super::scalar::is_dns_subdomain;
use super::{
    Config, ConfigErrors, Features, Finding, LogConfig, LogFormat, LogLevel, MetalConfig, Provided, ProviderConfig,
    RawConfig, password_files,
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

/// Information about the host, collected by the caller so that validation needs no I/O.
#[derive(Debug, Default)]
pub struct HostFacts {
    /// The host's name.
    pub host_name: Option<String>,
    /// The namespace of the pod's service account, if any.
    pub service_account_namespace: Option<String>,
    /// The content of each file of [`super::password_files`], or why it could not be read.
    pub password_files: BTreeMap<PathBuf, Result<SecretSlice<u8>, String>>,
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
    #[must_use]
    pub fn elsewhere(raw: &RawConfig) -> Self {
        // The placeholders agree with the other options, so that they cause no conflict warnings.
        let given = |spec| Some(raw.get(spec).text).filter(|text| !text.is_empty());
        let token = given(&METAL_KEY).or(given(&METAL_AUTH_TOKEN)).unwrap_or("token");
        let project = given(&METAL_PROJECT_ID).unwrap_or("00000000-0000-0000-0000-000000000000");

        let mut files = BTreeMap::new();
        for path in password_files(raw) {
            let content = match path.to_str() {
                name if name == given(&PROVIDER_CONFIG) => {
                    serde_json::json!({"apiKey": token, "projectId": project}).to_string()
                }
                name if name == given(&METAL_KEY_FILE) => token.to_owned(),
                _ => "password".to_owned(),
            };
            files.insert(path, Ok(content.into_bytes().into()));
        }
        Self { host_name: Some("node".to_owned()), password_files: files, ..Self::default() }
    }
}

/// A valid configuration.
#[derive(Clone, Debug)]
pub struct Checked {
    /// The configuration.
    pub config: Config,
    /// Warnings about questionable settings.
    pub warnings: Vec<Finding>,
    /// Notes about options that have no effect, as in kube-vip.
    pub notes: Vec<Finding>,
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
            Ok(checked) => return Ok(checked),
            Err(errors) => raw = fallback::without_tolerated(&Reader::new(&raw, facts), &errors).ok_or(errors)?,
        }
    }
}

impl Features {
    /// Reads the features from options that [`check`] has accepted as `config`.
    #[cfg_attr(not(any(feature = "daemon", test)), expect(dead_code, reason = "only the daemon has features"))]
    pub(crate) fn read(raw: &RawConfig, config: &Config) -> Self {
        let facts = HostFacts::default();
        let mut reader = Reader::new(raw, &facts);
        // Without an election, invalid lease settings are no error.
        let services_lease = lease::named(&mut reader, &super::options::SERVICES_LEASE);
        Self { services_lease, ..features::features(&mut reader, config).unwrap_or_default() }
    }
}

fn check_strictly(raw: &RawConfig, command: Command, facts: &HostFacts) -> Result<Checked, ConfigErrors> {
    let mut reader = Reader::new(raw, facts);
    let config = validate(&mut reader, command);
    // Also validate the booleans that nothing else reads.
    reader.switches();
    reader.finish(config)
}

fn validate(reader: &mut Reader<'_>, command: Command) -> Option<Config> {
    if !enabled::check_mode_switches(reader) || !modes::modes(reader, command) {
        return None;
    }
    let config = assemble(reader, command)?;

    // These checks combine several options, so they need a complete configuration.
    timings::timings(reader, &config);
    fences::fences(reader, &config);
    features::features(reader, &config)?;
    Some(config)
}

/// Runs every validator before it gives up, so that all errors are reported at once. A validator that returns `None` has
/// recorded its error.
fn assemble(reader: &mut Reader<'_>, command: Command) -> Option<Config> {
    let has_control_plane = enabled::has_control_plane(reader, command);
    let (vips, names) = if has_control_plane { vips::vips(reader) } else { (Some(Vec::new()), None) };
    let prefix_lengths = local_modes::prefix_lengths(reader);
    let interface = reader.interface(&super::options::INTERFACE);
    let api_port = reader.number(&PORT);
    let arp = local_modes::arp(reader);
    let table = local_modes::table(reader);

    let election = if has_control_plane { lease::lease(reader) } else { Some(None) };
    let register = lease_store::lease_store(reader);
    let balancers = balancers::balancers(reader, register.as_ref());
    let services = services::services(reader, election.as_ref().and_then(Option::as_ref), has_control_plane);
    let valid_vips = vips.as_deref().unwrap_or_default();
    let health = if has_control_plane { health::health(reader, api_port, valid_vips) } else { Some(None) };

    let vip_options = item_options::vips(reader, vips.as_deref());
    let vip_leases = lease::of_vips(reader, vip_options.as_ref(), election.as_ref());
    let annotations = provided::annotations(reader);
    let bgp = bgp::bgp(reader, valid_vips, vip_options.as_ref());

    let node_name = node_name(reader);
    let metal = metal::metal(reader, node_name.as_deref());
    let eip = metal::eip(reader, metal.as_ref(), election.as_ref());
    let kubeconfig = PathBuf::from(reader.text(&KUBECONFIG)?);
    let control_socket = control::socket(reader);
    let health_port = control::health_port(reader);
    let http = control::http(reader);
    let labels_node = reader.switch(&NODE_LABELING);
    let drain_on_cordon = reader.switch(&DRAIN_ON_CORDON);
    let log = log(reader);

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
        register: register?,
        balancers: balancers?,
        services: services?,
        health: health?,
        kubeconfig,
        control_socket: control_socket?,
        health_port: health_port?,
        http: http?,
        labels_node: labels_node?,
        drain_on_cordon: drain_on_cordon?,
        log: log?,
    })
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
    let Some(name) = configured.or(member_id).or(reader.facts.host_name.as_deref()).map(str::to_lowercase) else {
        return reader.reject(&NODE_NAME, "not set, and the host name is empty; set it to the Kubernetes node name");
    };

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
