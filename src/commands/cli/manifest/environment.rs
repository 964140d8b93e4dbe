//! The container's variables, in kube-vip's order.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector};

use super::options::Options;
use super::secrets::{Secrets, Substitution};
use crate::settings::go_bool;
use crate::settings::options::{CONFIG_FILE, ELECTION_TYPE, Kind, OPTIONS, Spec, named};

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

/// Defaults that are written explicitly if an option is enabled, for readability and because defaults can change. The
/// listed value is kube-vip's default, used if the option table has none.
const COMPANION_DEFAULTS: &[(&str, &[(&str, &str)])] = &[
    ("cp_enable", &[("cp_namespace", "")]),
    ("svc_enable", &[("svc_leasename", "plndr-svcs-lock")]),
    (
        "vip_leaderelection",
        &[("vip_leasename", ""), ("vip_leaseduration", ""), ("vip_renewdeadline", ""), ("vip_retryperiod", "")],
    ),
    ("bgp_enable", &[("bgp_as", "")]),
    ("bgp_peeraddress", &[("bgp_peeras", "")]),
    ("lb_enable", &[("lb_port", "6443"), ("lb_fwdmethod", "local")]),
];

/// Always written, as in kube-vip.
const ALWAYS_WRITTEN: &[(&str, &str)] = &[("vip_arp", "false"), ("port", "6443")];

/// Supplied by the kubeconfig mount and the downward API instead.
const SET_BY_POD_SPEC: &[&str] = &["k8s_config_file", "vip_nodename"];

/// The container's environment and arguments.
pub(super) struct Environment {
    pub variables: Vec<EnvVar>,
    /// Options without a variable.
    pub arguments: Vec<String>,
}

/// The explicit options and their related defaults, with the substitutions of [`Secrets`].
pub(super) fn build(options: &Options<'_>, secrets: &Secrets) -> Environment {
    let mut environment = Environment { variables: Vec::new(), arguments: Vec::new() };
    let companions = companion_defaults(options);

    // An option with several variables is written once, under the first.
    for name in VARIABLE_ORDER {
        if *name == "vip_nodename" {
            environment.variables.push(node_name());
        } else if let Some(spec) = named(name).filter(|spec| spec.variables.first() == Some(name)) {
            add_option(&mut environment, options, secrets, spec, companions.get(name).copied());
        }
    }

    for &spec in OPTIONS {
        let is_ordered = spec.variables.first().is_some_and(|name| VARIABLE_ORDER.contains(name));
        if !is_ordered {
            add_option(&mut environment, options, secrets, spec, None);
        }
    }
    environment
}

/// The defaults that kube-vip's manifests spell out next to the enabled options, by variable.
fn companion_defaults(options: &Options<'_>) -> BTreeMap<&'static str, &'static str> {
    let mut defaults = BTreeMap::new();
    if options.is_given(&CONFIG_FILE) && options.is_vipcast() {
        // Explicit defaults would override the file.
        return defaults;
    }

    for (option, companions) in COMPANION_DEFAULTS {
        let is_on = options.text(option).is_some_and(|text| go_bool(text) != Some(false));
        if is_on {
            defaults.extend(companions.iter().copied());
        }
    }
    defaults.extend(ALWAYS_WRITTEN.iter().copied());

    if options.has_provider() {
        // The provider supplies the local AS.
        defaults.remove("bgp_as");
    }
    if options.raw.get(&ELECTION_TYPE).text == "members" {
        // The member election has its own default timers.
        defaults.retain(|name, _| !["vip_leaseduration", "vip_renewdeadline", "vip_retryperiod"].contains(name));
    }
    defaults
}

/// Adds an option if it is set, or if it has a `companion_default` from [`companion_defaults`].
fn add_option(
    environment: &mut Environment,
    options: &Options<'_>,
    secrets: &Secrets,
    spec: &'static Spec,
    companion_default: Option<&str>,
) {
    let name = spec.variables.first().copied();
    let text = match secrets.substitution(spec) {
        Some(Substitution::Replace(text)) => text.as_str(),
        Some(Substitution::Omit) => return,
        None if options.is_given(spec) => options.raw.get(spec).text,
        None => match companion_default {
            Some(kube_vip_default) if spec.default.is_empty() => kube_vip_default,
            Some(_) => spec.default,
            None => return,
        },
    };
    if text.is_empty() || name.is_some_and(|name| SET_BY_POD_SPEC.contains(&name)) {
        return;
    }

    let text = match go_bool(text) {
        Some(is_on) if spec.kind == Kind::Switch => is_on.to_string(),
        Some(_) | None => text.to_owned(),
    };
    // kube-vip reads this variable too late, so pass a flag.
    let needs_flag = name == Some("config_file") && !options.is_vipcast();
    match name {
        Some(name) if !needs_flag => {
            environment.variables.push(EnvVar { name: name.to_owned(), value: Some(text), value_from: None })
        }
        Some(_) | None => environment.arguments.push(format!("--{}={text}", spec.flag)),
    }
}

/// The node that the pod runs on.
fn node_name() -> EnvVar {
    let field = ObjectFieldSelector { api_version: None, field_path: "spec.nodeName".to_owned() };
    let value_from = Some(EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() });
    EnvVar { name: "vip_nodename".to_owned(), value: None, value_from }
}
