//! Address ownership: vipcast manages its VIPs and leftovers from kube-vip or a crash, never the node's addresses.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::expect::{LO, VIP_ADDRESS};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{Net, VIP, node_address, node_ipv4};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The node that starts first, and so acquires the lease.
const LEADER: u8 = 1;
const LEADER_NAME: &str = "n1";
const FOLLOWER: u8 = 2;
/// An address that the operator added next to the VIP.
const OPERATOR_ADDRESS: &str = "10.99.99.99/32";

/// An address as `ip` lists it.
#[derive(Debug, PartialEq, Eq)]
struct ScopedAddress {
    cidr: String,
    scope: String,
}

impl ScopedAddress {
    fn new(cidr: &str, scope: &str) -> Self {
        Self { cidr: cidr.to_owned(), scope: scope.to_owned() }
    }
}

/// kube-vip left the VIP bound on both the leader and a follower.
pub(super) fn left_behind(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    for number in [LEADER, FOLLOWER] {
        let node = cluster.site.node(number)?;
        node.ip(&format!("address add {VIP}/32 dev lo"))?;
        node.ip(&format!("address add {OPERATOR_ADDRESS} dev lo"))?;
        let spec = cluster.spec(number, &[&gobgpd])?;
        cluster.site.vipcast(number, &spec)?;
        // The follower starts only once the leader has the lease.
        cluster.wait_holder(LEADER_NAME, TIMEOUT)?;
    }
    gobgpd.wait_best(PREFIX, node_address(LEADER), TIMEOUT)?;

    // The leader rebinds the VIP with host scope, so that it is never chosen as a source. The follower removes it.
    wait::until("n1's VIP to have scope host", TIMEOUT, || {
        let addresses = scoped_addresses(cluster.site.node(LEADER)?, LO)?;
        ensure!(addresses.contains(&ScopedAddress::new(PREFIX, "host")), "n1 has {addresses:?}");
        Ok(())
    })?;
    wait::until("n2's VIP to go", TIMEOUT, || cluster.site.node(FOLLOWER)?.expect_unbound(LO, VIP_ADDRESS))?;

    // Neither node has touched the operator's address.
    for number in [LEADER, FOLLOWER] {
        let node = cluster.site.node(number)?;
        let addresses = scoped_addresses(node, LO)?;
        ensure!(
            addresses.contains(&ScopedAddress::new(OPERATOR_ADDRESS, "global")),
            "{} has {addresses:?}",
            node.name()
        );
        node.ip(&format!("address del {OPERATOR_ADDRESS} dev lo"))?;
    }
    Ok(())
}

/// A VIP that equals the node's own address is rejected, and the address is left untouched.
pub(super) fn node_addresses(cluster: &mut Cluster) -> Result<()> {
    const NODE: u8 = 3;
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let node_ip = node_ipv4(NODE);
    let before = scoped_addresses(cluster.site.node(NODE)?, Net::Data.device())?;
    let spec = cluster.spec(NODE, &[&gobgpd])?.flag("address", node_ip).flag("interface", Net::Data.device());

    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    let status = vipcast.wait_exit(TIMEOUT)?;
    ensure!(status.code() == Some(1), "vipcast exited with {status}");

    // One line names the address, its interface and its prefix length.
    let output = vipcast.output();
    let expected = [&node_ip.to_string(), Net::Data.device(), "/24"];
    ensure!(
        output.lines().any(|line| expected.iter().all(|value| line.contains(value))),
        "unexpected output: {output:?}"
    );
    ensure!(scoped_addresses(cluster.site.node(NODE)?, Net::Data.device())? == before, "the node's addresses changed");
    Ok(())
}

/// The addresses of a device with their scopes.
fn scoped_addresses(host: &Host, device: &str) -> Result<Vec<ScopedAddress>> {
    let output: Value = serde_json::from_str(&host.ip(&format!("-j address show dev {device}"))?)?;
    let entries = output.pointer("/0/addr_info").and_then(Value::as_array).context("ip shows no addresses")?;
    let mut addresses = Vec::new();
    for entry in entries {
        let address = entry.text_at("/local");
        let length = entry.u32_at("/prefixlen").unwrap_or_default();
        addresses.push(ScopedAddress::new(&format!("{address}/{length}"), entry.text_at("/scope")));
    }
    Ok(addresses)
}
