//! The status ports do not answer at a VIP.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{SERVICES_PORT, get, wait_page};
use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, NetworkChange, STATUS_PORT, neighbor_host};
use crate::host::Host;
use crate::lab::{Net, node_address, node_address6};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::support::services::{CONTROL_PLANE_HOST, IPV6_SLICE, WEB_HOST, lan_address, lan_spec};
use crate::wait::{self, TIMEOUT};

/// The port of another program on the node, which shows that the client reaches an address.
const OTHER_PORT: u16 = 2114;
/// How long a client waits for a handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// The host numbers of the addresses that other programs bind.
const IPVS_HOST: u8 = 77;
const KUBE_VIP_HOST: u8 = 78;
const UNMARKED_HOST: u8 = 79;
const ADDED_HOST: u8 = 80;
const LAST_HOST: u8 = 81;
/// More IPv6 addresses than the 4,096 instructions of a socket filter can list.
const CROWD: u16 = 500;

/// n1 runs one process for the control plane and one for Services. Neither answers at a VIP of either.
pub(crate) fn closed_at_vips(cluster: &mut Cluster) -> Result<()> {
    let client = neighbor_host(&mut cluster.site)?;
    let node = cluster.site.node(1)?.clone();
    let _other_program = node.in_namespace(|| Ok(TcpListener::bind((Ipv6Addr::UNSPECIFIED, OTHER_PORT))?))?;

    let vip = lan_address(CONTROL_PLANE_HOST);
    let web_v4 = lan_address(WEB_HOST);
    let web_v6 = IpAddr::from(Net::Data.v6(WEB_HOST));
    let addresses = format!("{web_v4},{web_v6}");
    let dual_stack = json!({"ipFamilyPolicy": "RequireDualStack"});
    let web = Service::create(&cluster.api(1)?, "web", &[(ADDRESSES, &addresses)], &dual_stack)?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    web.set_endpoints6(IPV6_SLICE, &[ready_on("n1")])?;

    let control_plane_spec = cluster.lan_spec(1, Net::Data.device())?.flag("address", vip);
    let control_plane = cluster.site.vipcast(1, &control_plane_spec)?;
    // The port filter would hide the listeners too.
    let services_spec = lan_spec(cluster, 1)?.switch("onlyAllowTrafficServicePorts=false");
    let services_spec = services_spec.flag("prometheusHTTPServer", format!(":{SERVICES_PORT}"));
    let _services = services_spec.start_as("services", &node)?;

    for address in [node_address(1), node_address6(1)] {
        expect_open(&client, address)?;
    }
    for address in [vip, web_v4, web_v6] {
        expect_closed(&client, address)?;
    }
    // A process without Services needs no key.
    let status = get(&client, &format!("http://{}:{STATUS_PORT}/status", node_address(1)))?;
    ensure!(status.contains("\"events\": [\n") && !status.contains("names_hidden"), "the status is {status}");

    expect_other_programs_addresses(&client, &node)?;
    expect_closed_without_filter(&client, &node, vip)?;

    // A listener that was given the VIP answers there.
    control_plane.terminate(TIMEOUT)?;
    let at_vip = SocketAddr::new(vip, STATUS_PORT);
    cluster.site.vipcast(1, &control_plane_spec.flag("prometheusHTTPServer", at_vip))?;
    wait_page(&client, &format!("http://{at_vip}/metrics"), &["kube_vip_build_info"])
}

/// The VIPs of other programs are closed too, but an address that the node gets later is open.
fn expect_other_programs_addresses(client: &Host, node: &Host) -> Result<()> {
    let _ipvs = NetworkChange::ip(node, "link add kube-ipvs0 type bridge", "link del kube-ipvs0")?;
    let lan = Net::Data.device();
    let bind = |host, length, device, options| {
        let address = format!("{}/{length} dev {device}", lan_address(host));
        NetworkChange::ip(node, &format!("address add {address} {options}"), &format!("address del {address}"))
    };
    let _addresses = [
        bind(IPVS_HOST, 32, "kube-ipvs0", "")?,
        bind(KUBE_VIP_HOST, 32, lan, "preferred_lft 0")?,
        // As vipcast leaves a VIP with a subnet's prefix length before Linux 5.18.
        bind(UNMARKED_HOST, 24, lan, "metric 7 preferred_lft 0")?,
        bind(ADDED_HOST, 24, lan, "")?,
    ];
    // The last address shows that both processes have seen the others.
    expect_open(client, lan_address(ADDED_HOST))?;
    for host in [IPVS_HOST, KUBE_VIP_HOST, UNMARKED_HOST] {
        expect_closed(client, lan_address(host))?;
    }
    Ok(())
}

/// With too many addresses for a socket filter, the node's own stay open, and a VIP still gets no page.
fn expect_closed_without_filter(client: &Host, node: &Host, vip: IpAddr) -> Result<()> {
    let link = NetworkChange::ip(node, "link add crowded type bridge", "link del crowded")?;
    let batch = node.file("addresses");
    let commands = (1..=CROWD).map(|number| format!("address add fd99::{number:x}/128 dev crowded\n"));
    std::fs::write(&batch, commands.collect::<String>())?;
    node.ip(&format!("-batch {}", batch.display()))?;

    let added = lan_address(LAST_HOST);
    let _address = NetworkChange::address(node, &format!("{added}/24"), Net::Data.device())?;
    expect_open(client, added)?;
    for port in [STATUS_PORT, SERVICES_PORT] {
        let destination = SocketAddr::new(vip, port);
        // The handshake shows that there is no filter.
        client.in_namespace(|| Ok(TcpStream::connect_timeout(&destination, TIMEOUT)?))?;
        let result = get(client, &format!("http://{destination}/healthz"));
        ensure!(result.is_err(), "{destination} answers: {result:?}");
    }
    link.revert()
}

/// Both processes serve the metrics and the probes at `address`.
fn expect_open(client: &Host, address: IpAddr) -> Result<()> {
    for port in [STATUS_PORT, SERVICES_PORT] {
        let origin = SocketAddr::new(address, port);
        for (path, expected) in [("/metrics", "kube_vip_build_info"), ("/healthz", "OK"), ("/readyz", "OK")] {
            wait_page(client, &format!("http://{origin}{path}"), &[expected])?;
        }
    }
    Ok(())
}

/// The client reaches `address`, but gets no handshake from either status port.
fn expect_closed(client: &Host, address: IpAddr) -> Result<()> {
    let connect = |port| {
        let destination = SocketAddr::new(address, port);
        client.in_namespace(|| Ok(TcpStream::connect_timeout(&destination, CONNECT_TIMEOUT)))
    };
    wait::until(&format!("the other program to answer at {address}"), TIMEOUT, || Ok(connect(OTHER_PORT)??))?;
    for port in [STATUS_PORT, SERVICES_PORT] {
        let result = connect(port)?;
        let is_silent = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::TimedOut);
        ensure!(is_silent, "port {port} of {address} answers: {result:?}");
    }
    Ok(())
}
