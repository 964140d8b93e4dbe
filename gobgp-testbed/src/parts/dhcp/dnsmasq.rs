//! Runs dnsmasq as a DHCPv4 and DHCPv6 server, and parses its lease file.

use std::net::IpAddr;

use anyhow::Result;

use super::{Kind, RENEW_TIME_SECS, Server, create_empty};
use crate::host::Host;
use crate::lab::Net;
use crate::paths;

/// Starts an authoritative server without DNS. Its leases last two minutes.
pub(super) fn start(host: &Host, pool: (u8, u8)) -> Result<Server> {
    let (first, last) = pool;
    let program = paths::debian("/usr/sbin/dnsmasq", "dnsmasq-base")?;
    let leases = create_empty(host, "dnsmasq.leases")?;
    let process = host.spawn("dnsmasq", &program, |command| {
        command.args(["--keep-in-foreground", "--log-facility=-", "--log-dhcp", "--conf-file=/dev/null", "--port=0"]);
        // `--pid-file` without a path turns that file off.
        command.args(["--user=root", "--dhcp-authoritative", "--pid-file"]);
        command.arg(format!("--dhcp-option-force=option:T1,{RENEW_TIME_SECS}"));
        command.arg(format!("--interface={}", Net::Data.device()));
        command.arg(format!("--dhcp-range={},{},2m", Net::Data.v4(first), Net::Data.v4(last)));
        command.arg(format!("--dhcp-range={},{},64,2m", Net::Data.v6(first), Net::Data.v6(last)));
        command.arg(format!("--dhcp-leasefile={}", leases.display()));
    })?;
    Ok(Server { kind: Kind::Dnsmasq, processes: vec![process], lease_files: vec![leases] })
}

/// Returns the leased addresses. The file has one line per lease: expiry, client, address and host name.
pub(super) fn parse_leases(text: &str) -> Vec<IpAddr> {
    let third_columns = text.lines().filter_map(|line| line.split_whitespace().nth(2));
    third_columns.filter_map(|address| address.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_lease_file() {
        let text = "1797786354 02:00:00:00:4d:c8 10.77.0.200 api 01:02:00:00:00:4d:c8\nduid 00:01:00:01\n";
        assert_eq!(parse_leases(text), [IpAddr::from([10, 77, 0, 200])]);
    }
}
