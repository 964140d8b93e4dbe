//! Turns options into the container's environment variables, or into arguments if they have no variable.
//!
//! The result follows kube-vip's generator, both in its order and in the defaults that it spells out.

use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector};

use super::options::Options;
use super::secrets::{Secrets, Substitution};
use vipcast_settings::options::{
    ARP, BGP, CONFIG_FILE, CONTROL_PLANE, ELECTION_TYPE, HTTP, KUBECONFIG, Kind, LB_METHOD, LB_PORT, LEADER_ELECTION,
    LEASE_DURATION, LEASE_NAME, LOAD_BALANCER, LOCAL_AS, NAMESPACE, NODE_NAME, OPTIONS, PEER_ADDRESS, PEER_AS, PORT,
    PREFER_WORKERS, RENEW_DEADLINE, RETRY_PERIOD, SERVICES, SERVICES_LEASE, Spec,
};
use vipcast_settings::{go_bool, map_passwords};

/// The order of kube-vip v1.2.3, and of v0.3.7 for removed variables. Others follow in option table order.
const VARIABLE_ORDER: &[&str] = &[
    "vip_arp",
    "port",
    "vip_nodename",
    "instance_name",
    "vip_interface",
    "vip_interfaceloglobal",
    "vip_servicesinterface",
    "vip_allow_interface_not_up",
    "vip_subnet",
    "dns_mode",
    "dhcp_mode",
    "dhcp_backoff_attempts",
    "cp_enable",
    "cp_namespace",
    "vip_ddns",
    "cp_detect",
    "svc_enable",
    "svc_leasename",
    "svc_election",
    "lb_class_only",
    "lb_class_name",
    "lb_class_legacy_handling",
    "enable_service_security",
    "vip_leaderelection",
    "vip_leasename",
    "vip_leaseduration",
    "vip_renewdeadline",
    "vip_retryperiod",
    "vip_loseleadership",
    "vip_loseleadership_timeout_seconds",
    "enable_node_labeling",
    "annotation",
    "vip_wireguard",
    "vip_routingtable",
    "vip_routingtableid",
    "vip_routingtabletype",
    "vip_routingprotocol",
    "vip_cleanroutingtable",
    "provider_config",
    "vip_packet",
    "vip_packetproject",
    "vip_packetprojectid",
    "PACKET_AUTH_TOKEN",
    "bgp_enable",
    "bgp_attach_ip_to_interface",
    "bgp_routerid",
    "bgp_as",
    "bgp_peeraddress",
    "bgp_peerpass",
    "bgp_peerpass_file",
    "bgp_peeras",
    "bgp_multihop",
    "bgp_sourceif",
    "bgp_sourceip",
    "bgp_peers",
    "bgp_peer_options",
    "bgp_hold_time",
    "bgp_keepalive_interval",
    "mpbgp_nexthop",
    "mpbgp_ipv4",
    "mpbgp_ipv6",
    "zebra_enable",
    "zebra_url",
    "zebra_version",
    "zebra_software_name",
    "control_plane_health_check_address",
    "control_plane_health_check_period_seconds",
    "control_plane_health_check_timeout_seconds",
    "control_plane_health_check_failure_threshold",
    "control_plane_health_check_ca_path",
    "lb_enable",
    "lb_port",
    "lb_fwdmethod",
    "address",
    "vip_address",
    "prometheus_server",
    "enable_endpoints",
    "disable_service_updates",
    "mirror_dest_interface",
    "health_check_port",
    "vip_preserve_on_leadership_loss",
    "debounce_time",
];

/// For each option that enables a feature, the options whose defaults are then written out, for readability and
/// because defaults can change.
static FEATURE_DEFAULTS: [(&Spec, &[&Spec]); 6] = [
    (&CONTROL_PLANE, &[&NAMESPACE]),
    (&SERVICES, &[&SERVICES_LEASE]),
    (&LEADER_ELECTION, &[&LEASE_NAME, &LEASE_DURATION, &RENEW_DEADLINE, &RETRY_PERIOD]),
    (&BGP, &[&LOCAL_AS]),
    (&PEER_ADDRESS, &[&PEER_AS]),
    (&LOAD_BALANCER, &[&LB_PORT, &LB_METHOD]),
];

/// kube-vip's default for `--lbForwardingMethod`. The option table has none, because vipcast does not use the option.
const DEFAULT_LB_METHOD: &str = "local";

/// The container's environment and arguments.
pub(super) struct Environment {
    pub(crate) variables: Vec<EnvVar>,
    /// Options without a variable.
    pub(crate) arguments: Vec<String>,
}

impl Environment {
    /// Adds an option as a variable if possible, and otherwise as a flag.
    fn add(&mut self, options: &Options<'_>, spec: &Spec, text: &str) {
        // Go accepts several spellings of a boolean, such as `1` and `T`. The manifest has only `true` and `false`.
        let value = match go_bool(text) {
            Some(is_on) if spec.kind == Kind::Switch => is_on.to_string(),
            Some(_) | None => protect_from_expansion(spec.kind, text),
        };
        // kube-vip reads this variable too late, so pass a flag.
        let is_read_late = spec.is_one_of(&[&CONFIG_FILE]) && !options.is_vipcast();
        // An image without this option would ignore the variable and take the VIP's session. It rejects the flag.
        let needs_flag = is_read_late || spec.is_one_of(&[&PREFER_WORKERS]);
        // An option with several variables is written once, under the first.
        match spec.variables.first() {
            Some(&name) if !needs_flag => {
                self.variables.push(EnvVar { name: name.to_owned(), value: Some(value), value_from: None });
            }
            Some(_) | None => self.arguments.push(format!("--{}={value}", spec.flag)),
        }
    }
}

/// The kubelet replaces `$(NAME)` by a variable and `$$` by `$`. Passwords, tokens, hooks and commands must reach the
/// process as typed. Other values may rely on that expansion.
fn protect_from_expansion(kind: Kind, text: &str) -> String {
    match kind {
        Kind::Secret => escape(text),
        Kind::SecretList => map_passwords(text, escape),
        Kind::Switch | Kind::Value | Kind::List => text.to_owned(),
    }
}

/// Doubles each `$` that the kubelet acts on. Some versions also corrupt a non-ASCII character that follows one. Any
/// other `$` stays, because it may belong to a template.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        escaped.push(character);
        if character != '$' {
            continue;
        }
        if characters.next_if_eq(&'$').is_some() {
            escaped.push_str("$$$");
        } else if characters.peek().is_some_and(|next| *next == '(' || !next.is_ascii()) {
            escaped.push('$');
        }
    }
    escaped
}

/// The explicit options and their related defaults, with the substitutions of [`Secrets`].
pub(super) fn build(options: &Options<'_>, secrets: &Secrets) -> Environment {
    let mut environment = Environment { variables: Vec::new(), arguments: Vec::new() };
    let written_defaults = written_defaults(options);

    for spec in options_in_order() {
        // One manifest serves all nodes, so the name cannot be a literal.
        if spec.is_one_of(&[&NODE_NAME]) {
            environment.variables.push(node_name());
            continue;
        }
        // The kubeconfig is mounted at the default path instead.
        if spec.is_one_of(&[&KUBECONFIG]) {
            continue;
        }

        if let Some(text) = written_value(options, secrets, spec, &written_defaults)
            && !text.is_empty()
        {
            environment.add(options, spec, text);
        }
    }
    environment
}

/// The value of an option in the manifest: the substitute for a secret, the explicit value, or one of the
/// `written_defaults`. `None` if the option is omitted.
fn written_value<'a>(
    options: &'a Options<'_>,
    secrets: &'a Secrets,
    spec: &'static Spec,
    written_defaults: &[&'static Spec],
) -> Option<&'a str> {
    match secrets.substitution(spec) {
        Some(Substitution::Replace(text)) => return Some(text),
        Some(Substitution::Omit) => return None,
        None => {}
    }
    if options.is_set_by_flag_or_variable(spec) {
        let text = options.raw.get(spec).text;
        // An empty flag closes this port, but an empty variable counts as unset.
        let is_closed_port = text.is_empty() && spec.is_one_of(&[&HTTP]) && options.is_vipcast();
        return Some(if is_closed_port { "off" } else { text });
    }
    if !spec.is_one_of(written_defaults) {
        return None;
    }
    Some(if spec.is_one_of(&[&LB_METHOD]) { DEFAULT_LB_METHOD } else { spec.default })
}

/// All options, those of [`VARIABLE_ORDER`] first.
fn options_in_order() -> Vec<&'static Spec> {
    let mut specs = OPTIONS.to_vec();
    specs.sort_by_key(|spec| {
        let position = VARIABLE_ORDER.iter().position(|name| spec.variables.first() == Some(name));
        position.unwrap_or(VARIABLE_ORDER.len())
    });
    specs
}

/// The options that are written even if they have their default value.
fn written_defaults(options: &Options<'_>) -> Vec<&'static Spec> {
    if options.has_config_file() && options.is_vipcast() {
        // Explicit defaults would override the file.
        return Vec::new();
    }

    // kube-vip always writes these two.
    let mut specs = vec![&ARP, &PORT];
    for (feature, defaults) in FEATURE_DEFAULTS {
        // A feature is enabled by a switch that is on, or by any value, such as the address of a peer.
        let is_enabled = options.first_value(feature).is_some_and(|text| go_bool(text) != Some(false));
        if is_enabled {
            specs.extend_from_slice(defaults);
        }
    }

    if options.has_provider() {
        // The provider supplies the local AS.
        specs.retain(|spec| !spec.is_one_of(&[&LOCAL_AS]));
    }
    if options.raw.get(&ELECTION_TYPE).text == "members" {
        // The member election has its own default timers.
        specs.retain(|spec| !spec.is_one_of(&[&LEASE_DURATION, &RENEW_DEADLINE, &RETRY_PERIOD]));
    }
    specs
}

/// The node that the pod runs on, from the downward API.
fn node_name() -> EnvVar {
    let field = ObjectFieldSelector { api_version: None, field_path: "spec.nodeName".to_owned() };
    let value_from = Some(EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() });
    EnvVar { name: "vip_nodename".to_owned(), value: None, value_from }
}
