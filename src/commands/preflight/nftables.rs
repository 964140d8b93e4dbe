//! Preflight checks of the configured features that need an nftables table of their own.

use super::{Check, Verdict};
use crate::base::message::Message;
use crate::base::vip::Interface;
use crate::host::net::{Firewall, Link, Links};
use crate::settings::Config;

/// Reports each such feature if the kernel refuses the table.
pub(super) fn run_checks(config: &Config, links: &Links) -> Vec<Check> {
    let features = features(config, links);
    if features.is_empty() {
        return Vec::new();
    }
    let Some(error) = Firewall::find_refusal() else { return Vec::new() };
    let Message { cause, remedy } = error.message().prefixed("vipcast would fail to ");
    let check = |(name, verdict)| Check { remedy: remedy.clone(), ..Check::new(name, verdict, &cause) };
    features.into_iter().map(check).collect()
}

/// Each feature with the verdict if it does not work, which is as severe as the daemon's report.
fn features(config: &Config, links: &Links) -> Vec<(&'static str, Verdict)> {
    let mut features = Vec::new();
    if config.balancers.iter().any(|balancer| balancer.at_vips) {
        features.push(("load balancer on the VIPs", Verdict::Wrong));
    }
    if config.symmetric_return_path {
        features.push(("--symmetricReturnPath", Verdict::Wrong));
    }

    let Some(services) = &config.services else { return features };
    features.push(("egress, if a Service requests it", Verdict::Warning));
    // MetalLB's addresses are not bound, unless kube-proxy binds them for IPVS.
    let has_metallb = config.metallb_namespace.is_some();
    if services.closes_ports && (!has_metallb || links.values().any(Link::is_for_ipvs)) {
        features.push(("port filter", Verdict::Wrong));
    }
    if has_metallb || services.interface == Interface::None {
        features.push(("loop guard", Verdict::Warning));
        if config.answers_ping {
            features.push(("--servicesAnswerPing", Verdict::Warning));
        }
    }
    features
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::tests::config;

    fn errors(flags: &[(&str, &str)]) -> Vec<&'static str> {
        let features = features(&config(flags, &[]), &Links::new());
        features.into_iter().filter(|(_, verdict)| *verdict == Verdict::Wrong).map(|(name, _)| name).collect()
    }

    #[test]
    fn only_a_feature_in_use_is_an_error() {
        let services = ("services", "true");
        assert_eq!(features(&config(&[], &[]), &Links::new()), []);
        assert!(errors(&[services]).is_empty());
        assert_eq!(errors(&[services, ("onlyAllowTrafficServicePorts", "true")]), ["port filter"]);
        assert_eq!(errors(&[("symmetricReturnPath", "true")]), ["--symmetricReturnPath"]);
        assert_eq!(errors(&[("enableLoadBalancer", "true")]), ["load balancer on the VIPs"]);
        assert!(errors(&[("loadBalancers", "8443")]).is_empty());
    }
}
