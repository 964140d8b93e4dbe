//! Runs MetalLB and vipcast with the same objects: a Service with L2 and one with BGP.

use std::net::Ipv4Addr;
use std::rc::Rc;

use anyhow::{Context, Result};
use serde_json::json;

use super::lifecycle::{self, EXTERNAL_ROUTER, INTERNAL_ROUTER};
use super::{Announcers, Footprint, Protocol, Virtual, guide};
use crate::cluster::Cluster;
use crate::lab::{NODE_AS, Net, node_numbers};
use crate::parts::metallb::{self, Crds, Installation, object};
use crate::parts::service::{Service, ready_on};

const L2_SERVICE_HOST: u8 = 200;
const BGP_SERVICE: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 50);
/// The speaker's port for metrics in MetalLB's manifest.
const METRICS_PORT: u16 = 9120;

pub(crate) fn compare(cluster: &mut Cluster) -> Result<()> {
    let replaced = record_metallb(cluster).context("MetalLB")?;
    cluster.reset()?;
    let vipcast = record_vipcast(cluster).context("vipcast")?;
    guide::expect_listed("docs/install/from-metallb.md", &replaced, &vipcast)
}

fn record_metallb(cluster: &mut Cluster) -> Result<Footprint> {
    let mut installation = install(cluster)?;
    installation.speaker_args.push(format!("--port={METRICS_PORT}"));
    let _controller = installation.start_controller()?;
    node_numbers().try_for_each(|number| installation.create_speaker_pod(number))?;
    let mut start = |cluster: &mut Cluster, number| {
        Ok(Rc::new(metallb::spawn_speaker(cluster, number, &installation.speaker_args)?))
    };
    lifecycle::record(cluster, &virtuals(), &mut start)
}

fn record_vipcast(cluster: &mut Cluster) -> Result<Footprint> {
    let mut installation = install(cluster)?;
    let mut start = |cluster: &mut Cluster, number| {
        let spec = installation.spec(cluster, number)?;
        cluster.site.vipcast(number, &spec)
    };
    lifecycle::record(cluster, &virtuals(), &mut start)
}

fn virtuals() -> [Virtual; 2] {
    let address = Net::Data.v4(L2_SERVICE_HOST);
    [
        Virtual { name: "L2 address", address, protocol: Protocol::Arp, announcers: Announcers::One },
        Virtual { name: "BGP address", address: BGP_SERVICE, protocol: Protocol::Bgp, announcers: Announcers::All },
    ]
}

/// Creates the two peers, and for each address a pool, an advertisement and a Service.
fn install(cluster: &Cluster) -> Result<Installation> {
    let installation = Installation::new(cluster, Crds::Metallb)?;
    let api = &installation.api;
    for (name, router, asn) in
        [("external", EXTERNAL_ROUTER, EXTERNAL_ROUTER.asn()), ("internal", INTERNAL_ROUTER, NODE_AS)]
    {
        let peer = json!({"myASN": NODE_AS, "peerASN": asn, "peerAddress": router.address()});
        api.apply(&object("BGPPeer", name, peer))?;
    }

    for known in virtuals() {
        let (name, advertisement) = match known.protocol {
            Protocol::Arp => ("lan", "L2Advertisement"),
            Protocol::Bgp => ("routed", "BGPAdvertisement"),
        };
        api.apply(&object("IPAddressPool", name, json!({"addresses": [format!("{}/32", known.address)]})))?;
        api.apply(&object(advertisement, name, json!({"ipAddressPools": [name]})))?;
        let service = Service::create(api, name, &[("metallb.io/address-pool", name)], &json!({}))?;
        service.set_endpoints("all", &[ready_on("n1"), ready_on("n2"), ready_on("n3")])?;
    }
    Ok(installation)
}
