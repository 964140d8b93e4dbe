//! Routing daemons on the node that advertise what vipcast puts into its kernel.

use std::os::unix::fs::chown;
use std::path::Path;

use anyhow::{Result, ensure};

use super::TABLE;
use crate::host::Host;
use crate::lab::{NODE_AS, VIP, node_address, node_ipv4};
use crate::parts::frr::frr_id;
use crate::parts::router::RouterKind;
use crate::paths::debian;
use crate::process::Process;
use crate::wait::{self, TIMEOUT};

/// Starts a routing daemon on node 1 that advertises the routes in the table.
pub(crate) type StartDaemon = fn(&Host) -> Result<Vec<Process>>;

/// Starts BIRD on the node. It learns the routes of the table and exports them to gobgpd.
pub(crate) fn start_bird(node: &Host) -> Result<Vec<Process>> {
    let file = node.file("node-bird.conf");
    let socket = node.file("node-bird.ctl");
    let router_id = node_address(1);
    let peer_address = RouterKind::Gobgpd.address();
    let peer_asn = RouterKind::Gobgpd.asn();

    // BIRD imports another program's routes only with `learn`, and gives them the source `RTS_INHERIT`.
    let config = format!(
        "\
log stderr all;
router id {router_id};
ipv4 table vips;
protocol device {{ scan time 1; }}
protocol kernel {{
  kernel table {TABLE}; scan time 1; learn;
  ipv4 {{ table vips; import all; export none; }};
}}
protocol bgp {{
  local as {NODE_AS}; neighbor {peer_address} as {peer_asn}; connect retry time 1; error wait time 1, 2;
  ipv4 {{ table vips; import none; export where source = RTS_INHERIT; next hop self; }};
}}
"
    );
    std::fs::write(&file, config)?;

    // An earlier scenario may have left the socket.
    let _ = std::fs::remove_file(&socket);
    let process = node.spawn("node-bird", &debian("/usr/sbin/bird", "bird2")?, |command| {
        command.arg("-f").arg("-c").arg(&file).arg("-s").arg(&socket);
    })?;
    Ok(vec![process])
}

/// Starts zebra and bgpd on the node. FRR imports a table into its own RIB, where the connected address beats any route
/// to it, so bgpd redistributes that address instead of the table's route.
pub(crate) fn start_frr(node: &Host) -> Result<Vec<Process>> {
    let dir = node.file("node-frr");
    std::fs::create_dir_all(&dir)?;
    // The daemons drop their privileges to the user and group `frr`.
    chown(&dir, Some(frr_id("-u")?), Some(frr_id("-g")?))?;

    let router_id = node_ipv4(1);
    let peer_address = RouterKind::Gobgpd.address();
    let peer_asn = RouterKind::Gobgpd.asn();
    let bgpd_config = format!(
        "\
log stdout
router bgp {NODE_AS}
 bgp router-id {router_id}
 no bgp ebgp-requires-policy
 neighbor {peer_address} remote-as {peer_asn}
 neighbor {peer_address} timers connect 1
 address-family ipv4 unicast
  redistribute connected route-map vips
 exit-address-family
exit
ip prefix-list vips permit {VIP}/32
route-map vips permit 10
 match ip address prefix-list vips
"
    );
    std::fs::write(dir.join("zebra.conf"), "log stdout\n")?;
    std::fs::write(dir.join("bgpd.conf"), bgpd_config)?;

    // bgpd needs zebra's socket. Remove an old one first, so that its presence shows that zebra is ready.
    let socket = dir.join("zebra.sock");
    let _ = std::fs::remove_file(&socket);
    let zebra = spawn_frr_daemon(node, &dir, "zebra", &[])?;
    wait::until("zebra's socket", TIMEOUT, || {
        ensure!(socket.exists(), "the socket does not exist");
        Ok(())
    })?;
    // With port 0, bgpd does not listen and only connects.
    let bgpd = spawn_frr_daemon(node, &dir, "bgpd", &["-p", "0"])?;
    Ok(vec![zebra, bgpd])
}

/// Starts one of FRR's daemons with its files in `dir`, and without a VTY port.
fn spawn_frr_daemon(node: &Host, dir: &Path, name: &str, extra_args: &[&str]) -> Result<Process> {
    let program = debian(&format!("/usr/lib/frr/{name}"), "frr")?;
    node.spawn(&format!("node-{name}"), &program, |command| {
        command.arg("-f").arg(dir.join(format!("{name}.conf")));
        command.arg("-i").arg(dir.join(format!("{name}.pid")));
        command.arg("-z").arg(dir.join("zebra.sock"));
        command.arg("--vty_socket").arg(dir).args(["-P", "0"]).args(extra_args);
    })
}
