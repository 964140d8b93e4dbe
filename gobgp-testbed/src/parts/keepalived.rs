//! Runs keepalived (VRRP) for comparison.

use std::net::IpAddr;

use anyhow::Result;

use crate::host::Host;
use crate::lab::Net;
use crate::paths;
use crate::process::Process;

/// The ID of the VRRP group. Any value works, as long as all nodes have the same.
const VIRTUAL_ROUTER_ID: u8 = 51;
/// A node's VRRP priority is this plus its number, so that no two nodes tie.
const BASE_PRIORITY: u8 = 100;

/// Starts keepalived on node `number`, without preemption. `interval` is the advertisement interval in seconds.
///
/// # Errors
/// If the program is missing.
pub fn start(node: &Host, number: u8, address: IpAddr, interval: &str) -> Result<Process> {
    let program = paths::debian("/usr/sbin/keepalived", "keepalived")?;
    let file = node.file("keepalived.conf");
    let device = Net::Data.device();
    let priority = BASE_PRIORITY + number;
    // keepalived applies `nopreempt` only to an instance that starts as BACKUP.
    let text = format!(
        "\
global_defs {{
  vrrp_version 3
}}
vrrp_instance vip {{
  state BACKUP
  nopreempt
  interface {device}
  virtual_router_id {VIRTUAL_ROUTER_ID}
  priority {priority}
  advert_int {interval}
  virtual_ipaddress {{
    {address}/32 dev {device}
  }}
}}
"
    );
    std::fs::write(&file, text)?;

    // keepalived refuses to start while a killed predecessor that these files name has not been reaped.
    let pid_file = node.file("keepalived.pid");
    let vrrp_pid_file = node.file("vrrp.pid");
    let _ = std::fs::remove_file(&pid_file);
    let _ = std::fs::remove_file(&vrrp_pid_file);

    let process = node.spawn("keepalived", &program, |command| {
        command.args(["--dont-fork", "--log-console", "--vrrp", "--use-file"]).arg(&file);
        command.arg("--pid").arg(&pid_file).arg("--vrrp_pid").arg(&vrrp_pid_file);
    })?;
    process.set_realtime()?;
    Ok(process)
}
