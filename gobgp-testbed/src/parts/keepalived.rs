//! Runs keepalived (VRRP) for comparison.

use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;

use crate::host::Host;
use crate::lab::Net;
use crate::paths;
use crate::process::Process;

/// Starts keepalived on node `number`, without preemption. `interval` is the advertisement interval in seconds.
///
/// # Errors
/// If the program is missing.
pub fn start(node: &Host, number: u8, address: IpAddr, interval: &str) -> Result<Process> {
    let program = paths::debian("/usr/sbin/keepalived", "keepalived")?;
    let file = node.file("keepalived.conf");
    let device = Net::Data.device();
    let priority = 100 + number;
    let text = format!(
        "\
global_defs {{
  vrrp_version 3
}}
vrrp_instance vip {{
  state BACKUP
  nopreempt
  interface {device}
  virtual_router_id 51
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

    let process = node.spawn("keepalived", Path::new(&program), |command| {
        command.args(["--dont-fork", "--log-console", "--vrrp", "--use-file"]).arg(&file);
        command.arg("--pid").arg(&pid_file).arg("--vrrp_pid").arg(&vrrp_pid_file);
    })?;
    process.set_realtime()?;
    Ok(process)
}
