//! Validates the egress options.

use ipnetwork::IpNetwork;

use super::reader::Reader;
use crate::config::EgressConfig;
use crate::config::options::{
    EGRESS_CLEAN, EGRESS_PODS, EGRESS_PORT, EGRESS_SERVICES, EGRESS_SNAT, INSTANCE_NAME, Spec,
};
use crate::config::scalar::{listed, shortened};

pub(super) fn egress(r: &mut Reader<'_>) -> Option<EgressConfig> {
    let (pod_networks, service_networks) = (networks(r, &EGRESS_PODS), networks(r, &EGRESS_SERVICES));
    let (excludes, cleans) = (r.switch(&EGRESS_SNAT), r.switch(&EGRESS_CLEAN));
    let port = r.number(&EGRESS_PORT, 1..=65_535, "a UDP port");
    Some(EgressConfig {
        pod_networks,
        service_networks,
        always_excludes_cluster: excludes?,
        removes_kube_vip_tables: cleans?,
        kube_vip_instance: r.text(&INSTANCE_NAME).map(str::to_owned),
        tunnel_port: u16::try_from(port?).ok()?,
    })
}

/// An invalid item is only a warning: kube-vip starts with it, and the control-plane VIP must not depend on it.
fn networks(r: &mut Reader<'_>, spec: &'static Spec) -> Vec<IpNetwork> {
    let mut all = Vec::new();
    for item in listed(r.text(spec).unwrap_or_default()) {
        match item.parse() {
            Ok(network) => all.push(network),
            Err(_) => r.warn(
                spec,
                format!("{} is ignored; expected networks such as 10.244.0.0/16,fd00::/48", shortened(item)),
            ),
        }
    }
    all
}
