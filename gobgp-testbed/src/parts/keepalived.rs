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
    let text = format!(
        "global_defs {{\n  vrrp_version 3\n}}\nvrrp_instance vip {{\n  state BACKUP\n  nopreempt\n  interface {device}\n  \
         virtual_router_id 51\n  priority {}\n  advert_int {interval}\n  virtual_ipaddress {{\n    {address}/32 dev {device}\n  \
         }}\n}}\n",
        100 + number
    );
    std::fs::write(&file, text)?;

    let pid = |name: &str| node.file(name).display().to_string();
    // keepalived refuses to start while a killed predecessor that these files name has not been reaped.
    for name in ["keepalived.pid", "vrrp.pid"] {
        let _ = std::fs::remove_file(node.file(name));
    }
    let process = node.spawn("keepalived", Path::new(&program), |command| {
        command.args(["--dont-fork", "--log-console", "--vrrp", "--use-file"]).arg(&file);
        command.args(["--pid", &pid("keepalived.pid"), "--vrrp_pid", &pid("vrrp.pid")]);
    })?;
    process.set_realtime()?;
    Ok(process)
}
