//! Routing daemons on the node that advertise what vipcast puts into its kernel.

use std::os::unix::fs::chown;
use std::path::Path;

use anyhow::{Result, ensure};

use crate::host::Host;
use crate::lab::{NODE_AS, VIP, node_address, node_ipv4};
use crate::parts::frr::frr_id;
use crate::parts::router::RouterKind;
use crate::paths::debian;
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::wait;

/// Starts a routing daemon on node 1 that advertises the routes in the table.
pub(super) type Daemon = fn(&Host) -> Result<Vec<Process>>;

/// Starts BIRD on the node. It learns the routes of the table and exports them to gobgpd.
pub(super) fn start_bird(node: &Host) -> Result<Vec<Process>> {
    let file = node.file("node-bird.conf");
    let socket = node.file("node-bird.ctl");
    let id = node_address(1);
    let peer = RouterKind::Gobgpd;
    std::fs::write(
        &file,
        format!(
            "log stderr all;\nrouter id {id};\nipv4 table vips;\nprotocol device {{ scan time 1; }}\n\
             protocol kernel {{ kernel table 198; scan time 1; learn; \
             ipv4 {{ table vips; import all; export none; }}; }}\n\
             protocol bgp {{ local as {NODE_AS}; neighbor {} as {}; connect retry time 1; error wait time 1, 2;\n\
             ipv4 {{ table vips; import none; export where source = RTS_INHERIT; next hop self; }}; }}\n",
            peer.address(),
            peer.asn()
        ),
    )?;

    let _ = std::fs::remove_file(&socket);
    let process = node.spawn("node-bird", &debian("/usr/sbin/bird", "bird2")?, |command| {
        command.arg("-f").arg("-c").arg(&file).arg("-s").arg(&socket);
    })?;
    Ok(vec![process])
}

/// Starts zebra and bgpd on the node. FRR imports a table into its own RIB, where the connected address beats any route
/// to it, so bgpd redistributes that address instead of the table's route.
pub(super) fn start_frr(node: &Host) -> Result<Vec<Process>> {
    let dir = node.file("node-frr");
    std::fs::create_dir_all(&dir)?;
    chown(&dir, Some(frr_id("-u")?), Some(frr_id("-g")?))?;

    let id = node_ipv4(1);
    let peer = RouterKind::Gobgpd;
    std::fs::write(dir.join("zebra.conf"), "log stdout\n")?;
    std::fs::write(
        dir.join("bgpd.conf"),
        format!(
            "\
log stdout
router bgp {NODE_AS}
 bgp router-id {id}
 no bgp ebgp-requires-policy
 neighbor {0} remote-as {1}
 neighbor {0} timers connect 1
 address-family ipv4 unicast
  redistribute connected route-map vips
 exit-address-family
exit
ip prefix-list vips permit {VIP}/32
route-map vips permit 10
 match ip address prefix-list vips
",
            peer.address(),
            peer.asn()
        ),
    )?;

    let socket = dir.join("zebra.sock");
    let _ = std::fs::remove_file(&socket);
    let zebra = spawn_frr_daemon(node, &dir, "zebra", &[])?;
    wait::until("zebra's socket", TIMEOUT, || {
        ensure!(socket.exists(), "the socket does not exist");
        Ok(())
    })?;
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
