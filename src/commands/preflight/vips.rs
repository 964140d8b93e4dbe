//! Preflight checks of the VIPs: whether they are in use, and whether their subnet suits the mode.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Check;
use crate::daemon::checks::network::check_subnet;
use crate::daemon::status::document::NodeStatus;
use vipcast_announcer::backends;
use vipcast_host::net::{self, Links};
use vipcast_settings::Config;

/// How long to wait for another host to respond at the VIP.
const TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn run_checks(config: &Config, links: &Links, running: Option<&NodeStatus>) -> Vec<Check> {
    check_vips(config, links, running).await.unwrap_or_else(|error| vec![describe_error(&error)])
}

async fn check_vips(config: &Config, links: &Links, running: Option<&NodeStatus>) -> Result<Vec<Check>, net::Error> {
    let vips: BTreeSet<IpAddr> = config.vip_addresses().into_iter().collect();
    let addresses = backends::addresses(config).await?;
    let local_addresses = addresses.all().await?;
    let leftovers = addresses.leftovers(&vips).await?;

    let mut checks = Vec::new();
    for vip in vips {
        let is_local = local_addresses.contains(&vip) || leftovers.contains(&vip);
        let mut known = running.iter().flat_map(|status| &status.vips);
        let is_managed = known.any(|known| known.address.parse() == Ok(vip));
        checks.push(match check_subnet(config, links, addresses.interface(), vip) {
            Some(finding) => Check { check: format!("VIP {vip}"), ..Check::from_finding(finding) },
            None if is_local && is_managed => Check::pass(format!("VIP {vip}"), "is bound by the running vipcast"),
            None => check_unused(config, vip, is_local).await,
        });
    }
    Ok(checks)
}

fn describe_error(error: &net::Error) -> Check {
    let name = "addresses";
    let net::Error::OwnAddress { address, length, interface } = error else {
        return Check::fail(name, format!("failed to {error}"));
    };
    // No command is suggested, because removing the address may cut the node off.
    Check::fail(name, format!("the VIP {address} is this node's own address, bound on {interface} as /{length}"))
        .remedy("choose an unused address; remove this one only if kube-vip left it behind")
}

/// `is_local` tells whether the VIP is already bound on this host.
async fn check_unused(config: &Config, vip: IpAddr, is_local: bool) -> Check {
    let subject = format!("VIP {vip}");
    if is_local {
        return Check::warning(subject, "is already bound on this host, by a running or previous vipcast or kube-vip")
            .remedy("vipcast adopts the address if it is on the configured interface");
    }

    probe_api_port(config, vip, subject).await
}

/// Detects another host at the VIP. Even a refused connection shows that some host has the address.
async fn probe_api_port(config: &Config, vip: IpAddr, subject: String) -> Check {
    let port = config.api_port;
    let target = SocketAddr::new(vip, port);
    match timeout(TIMEOUT, TcpStream::connect(target)).await {
        Ok(Ok(_)) if config.election.is_some() => {
            Check::pass(subject, format!("answers on port {port}, presumably from the leader (see the lease below)"))
        }
        Ok(Ok(_)) => Check::warning(subject, format!("answers on port {port} from another host"))
            .remedy("unless another node of this cluster announces it, the address is already in use"),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            Check::warning(subject, format!("another host has the address and refuses connections on port {port}"))
                .remedy("the address is already in use, unless that host is a cluster node whose API server is down")
        }
        Ok(Err(_)) | Err(_) => Check::pass(subject, "no host answers at this address"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::preflight::Verdict;
    use vipcast_host::namespace::closed_port;
    use vipcast_settings::testing::config;

    #[test]
    fn the_own_address_is_never_proposed_for_removal() {
        let error = net::Error::OwnAddress { address: [10, 0, 0, 1].into(), length: 24, interface: "eth0".to_owned() };
        let expected = Check::fail("addresses", "the VIP 10.0.0.1 is this node's own address, bound on eth0 as /24")
            .remedy("choose an unused address; remove this one only if kube-vip left it behind");
        assert_eq!(describe_error(&error), expected);
    }

    #[tokio::test]
    async fn a_host_at_the_vip_is_a_warning_unless_it_may_be_the_leader() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap();
        let (_socket, closed) = closed_port();
        for (address, has_election, is_local, expected) in [
            (open, "true", false, Verdict::Pass),
            (open, "true", true, Verdict::Warning),
            (open, "false", false, Verdict::Warning),
            (closed, "true", false, Verdict::Warning),
        ] {
            let config = Config { api_port: address.port(), ..config(&[("leaderElection", has_election)], &[]) };
            let check = check_unused(&config, address.ip(), is_local).await;
            assert_eq!(check.verdict, expected, "{check:?}");
        }
    }
}
