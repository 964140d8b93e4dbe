//! Runs kube-vip and vipcast with the environment of one manifest: a control-plane VIP and a Service.

use std::net::Ipv4Addr;
use std::path::Path;
use std::rc::Rc;

use anyhow::{Context, Result};
use serde_json::json;

use super::lifecycle::{self, EXTERNAL_ROUTER, INTERNAL_ROUTER};
use super::{Announcers, Footprint, Protocol, Virtual, guide};
use crate::cluster::Cluster;
use crate::lab::{NODE_AS, Net, VIP, node_numbers};
use crate::parts::client_go::Timing;
use crate::parts::kubevip::{self, Environment, variable};
use crate::parts::service::{Service, ready_on};
use crate::paths;

/// The host numbers of the two ARP addresses.
const ARP_VIP_HOST: u8 = 75;
const ARP_SERVICE_HOST: u8 = 200;
const BGP_SERVICE: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 50);

pub(crate) fn compare(cluster: &mut Cluster) -> Result<()> {
    let replaced = record(cluster, &paths::cached("kube-vip")?).context("kube-vip")?;
    let vipcast = record(cluster, &paths::vipcast()?).context("vipcast")?;
    guide::expect_listed("docs/install/from-kube-vip.md", &replaced, &vipcast)
}

/// The footprint of a program with BGP and with ARP.
fn record(cluster: &mut Cluster, program: &Path) -> Result<Footprint> {
    let mut footprint = Footprint::new();
    for protocol in [Protocol::Bgp, Protocol::Arp] {
        let [vip, service] = virtuals(protocol);
        create_objects(cluster, service.address)?;
        let mut start = |cluster: &mut Cluster, number| {
            let environment = environment(cluster, number, &vip)?;
            Ok(Rc::new(kubevip::start(cluster.site.node(number)?, program, environment)?))
        };
        let recorded = lifecycle::record(cluster, &[vip, service], &mut start);
        footprint.extend(recorded.with_context(|| format!("with {protocol:?}"))?);
        cluster.reset()?;
    }
    Ok(footprint)
}

/// The control-plane VIP and the Service's address.
fn virtuals(protocol: Protocol) -> [Virtual; 2] {
    let virtual_address = |name, address, announcers| Virtual { name, address, protocol, announcers };
    match protocol {
        Protocol::Arp => [
            virtual_address("ARP VIP", Net::Data.v4(ARP_VIP_HOST), Announcers::One),
            virtual_address("ARP Service address", Net::Data.v4(ARP_SERVICE_HOST), Announcers::One),
        ],
        Protocol::Bgp => [
            virtual_address("BGP VIP", VIP, Announcers::One),
            virtual_address("BGP Service address", BGP_SERVICE, Announcers::All),
        ],
    }
}

fn create_objects(cluster: &Cluster, service_address: Ipv4Addr) -> Result<()> {
    let api = cluster.api(1)?;
    for number in node_numbers() {
        api.apply(&json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("n{number}")}}))?;
    }
    let service = Service::at(&api, "web", &service_address.to_string())?;
    service.set_endpoints("all", &[ready_on("n1"), ready_on("n2"), ready_on("n3")])
}

fn environment(cluster: &Cluster, number: u8, vip: &Virtual) -> Result<Environment> {
    let mut environment = kubevip::prepare_node(cluster, number)?;
    environment.extend(kubevip::lease_variables(Timing::FAST));
    environment.extend([variable("svc_enable", "true"), variable("svc_leasename", "plndr-svcs-lock")]);
    match vip.protocol {
        Protocol::Arp => {
            environment.extend([variable("vip_arp", "true"), variable("vip_interface", Net::Data.device())]);
        }
        Protocol::Bgp => {
            let external = format!("{}:{}::false", EXTERNAL_ROUTER.address(), EXTERNAL_ROUTER.asn());
            let internal = format!("{}:{NODE_AS}::false", INTERNAL_ROUTER.address());
            environment.extend(kubevip::bgp_variables(number, &format!("{external},{internal}")));
        }
    }
    environment.push(variable("address", vip.address));
    Ok(environment)
}
