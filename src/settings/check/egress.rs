//! Validates the egress options.

use std::time::Duration;

use ipnetwork::IpNetwork;

use super::reader::{Reader, Validated};
use crate::options::{
    EGRESS_CLEAN, EGRESS_EXCLUDE_CLUSTER, EGRESS_POD_NETWORKS, EGRESS_SERVICE_NETWORKS, EGRESS_TUNNEL_PORT,
    FWMARK_MASK, INSTANCE_NAME, KEEP_CONNECTIONS, KEEP_CONNECTIONS_PORT, Spec,
};
use crate::scalar::{go_integer, listed, shortened};
use crate::{EgressConfig, KeepConnectionsConfig};

/// Two flags, and two bits that number the networks and the egress marks.
const MIN_MARK_BITS: u32 = 4;
/// The bits with which kube-proxy requests masquerading, and older kubelets drop a packet.
const KUBERNETES_MARK_BITS: u32 = 0xc000;

pub(super) fn parse_egress(reader: &mut Reader<'_>) -> Validated<EgressConfig> {
    let pod_networks = parse_networks(reader, &EGRESS_POD_NETWORKS);
    let service_networks = parse_networks(reader, &EGRESS_SERVICE_NETWORKS);
    let excludes_cluster = reader.switch(&EGRESS_EXCLUDE_CLUSTER);
    let removes_tables = reader.switch(&EGRESS_CLEAN);
    let port = reader.number(&EGRESS_TUNNEL_PORT);
    let fwmark_mask = parse_fwmark_mask(reader);

    Ok(EgressConfig {
        pod_networks,
        service_networks,
        always_excludes_cluster: excludes_cluster?,
        removes_kube_vip_tables: removes_tables?,
        kube_vip_instance: reader.text(&INSTANCE_NAME).map(str::to_owned),
        tunnel_port: port?,
        fwmark_mask: fwmark_mask?,
    })
}

pub(super) fn parse_keep_connections(reader: &mut Reader<'_>) -> Validated<KeepConnectionsConfig> {
    let seconds = reader.number(&KEEP_CONNECTIONS);
    let port = reader.number(&KEEP_CONNECTIONS_PORT);
    Ok(KeepConnectionsConfig { limit: Duration::from_secs(seconds?), port: port? })
}

fn parse_fwmark_mask(reader: &mut Reader<'_>) -> Validated<u32> {
    let text = reader.required_text(&FWMARK_MASK)?;
    let mask = go_integer(text).and_then(|number| u32::try_from(number).ok());
    let Some(mask) = mask.filter(|mask| mask.count_ones() >= MIN_MARK_BITS) else {
        let expected = format!("expected a 32-bit number with at least {MIN_MARK_BITS} bits set, such as 0x101e");
        return reader.reject(&FWMARK_MASK, (format!("{} is not a usable mask", shortened(text)), expected));
    };

    if mask & KUBERNETES_MARK_BITS != 0 {
        let remedy = "choose other bits unless kube-proxy is absent or uses others";
        let cause = format!("{mask:#x} overlaps the marks of Kubernetes, {KUBERNETES_MARK_BITS:#x}");
        reader.warn(&FWMARK_MASK, (cause, remedy));
    }
    Ok(mask)
}

/// Parses a list of networks. An invalid item is only a warning, because kube-vip starts with it and the control-plane
/// VIP must not depend on it.
fn parse_networks(reader: &mut Reader<'_>, spec: &'static Spec) -> Vec<IpNetwork> {
    let mut networks = Vec::new();
    for item in listed(reader.text(spec).unwrap_or_default()) {
        match item.parse() {
            Ok(network) => networks.push(network),
            Err(_) => reader.warn(
                spec,
                (format!("{} is ignored", shortened(item)), "expected networks such as 10.244.0.0/16,fd00::/48"),
            ),
        }
    }
    networks
}
