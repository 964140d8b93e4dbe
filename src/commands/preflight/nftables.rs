//! Preflight checks of the configured features that need an nftables table of their own.

use super::{Check, Verdict};
use vipcast_base::message::Message;
use vipcast_host::net::{Firewall, Link, Links};
use vipcast_settings::{Config, PortFilter};

/// Reports each such feature if the kernel refuses the table.
pub(super) fn run_checks(config: &Config, links: &Links) -> Vec<Check> {
    let features = features(config, links);
    if features.is_empty() {
        return Vec::new();
    }
    let Some(error) = Firewall::find_refusal() else { return Vec::new() };
    let Message { cause, remedy, .. } = error.message().prefixed("vipcast would fail to ");
    let check = |(name, verdict)| Check { remedy: remedy.clone(), ..Check::new(name, verdict, &cause) };
    features.into_iter().map(check).collect()
}

/// Each feature with the verdict if it does not work, which is as severe as the daemon's report.
fn features(config: &Config, links: &Links) -> Vec<(&'static str, Verdict)> {
    let mut features = Vec::new();
    if config.balancers.iter().any(|balancer| balancer.at_vips) {
        features.push(("load balancer on the VIPs", Verdict::Error));
    }
    if config.symmetric_return_path {
        features.push(("--symmetricReturnPath", Verdict::Error));
    }

    let Some(services) = &config.services else { return features };
    features.push(("egress, if a Service requests it", Verdict::Warning));
    let binds_addresses = services.binds_addresses(config);
    // For IPVS, kube-proxy binds them.
    if binds_addresses || links.values().any(Link::is_for_ipvs) {
        match services.port_filter {
            PortFilter::Off => {}
            PortFilter::Default => features.push(("port filter", Verdict::Warning)),
            PortFilter::Required => features.push(("port filter", Verdict::Error)),
        }
    }
    if !binds_addresses {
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
    use vipcast_settings::testing::config;

    fn errors(flags: &[(&str, &str)]) -> Vec<&'static str> {
        let features = features(&config(flags, &[]), &Links::new());
        features.into_iter().filter(|(_, verdict)| *verdict == Verdict::Error).map(|(name, _)| name).collect()
    }

    #[test]
    fn the_port_filter_is_an_error_only_if_it_is_requested_and_an_address_is_bound() {
        let verdict = |flags: &[(&str, &str)], links: &Links| {
            let flags = [&[("services", "true")], flags].concat();
            let features = features(&config(&flags, &[]), links);
            features.into_iter().find(|(name, _)| *name == "port filter").map(|(_, verdict)| verdict)
        };
        let bound = ("bgpAttachIPToInterface", "true");
        let on = ("onlyAllowTrafficServicePorts", "true");
        let off = ("onlyAllowTrafficServicePorts", "false");
        let plain = Links::new();
        let ipvs = Links::from([(2, Link::new("kube-ipvs0", false, &[]))]);
        assert_eq!(verdict(&[bound], &plain), Some(Verdict::Warning));
        assert_eq!(verdict(&[bound, on], &plain), Some(Verdict::Error));
        assert_eq!(verdict(&[bound, off], &plain), None);
        assert_eq!(verdict(&[on], &plain), None);
        assert_eq!(verdict(&[], &ipvs), Some(Verdict::Warning));
    }

    #[test]
    fn only_a_feature_in_use_is_an_error() {
        let services = ("services", "true");
        assert_eq!(features(&config(&[], &[]), &Links::new()), []);
        assert!(errors(&[services]).is_empty());
        assert_eq!(errors(&[("symmetricReturnPath", "true")]), ["--symmetricReturnPath"]);
        assert_eq!(errors(&[("enableLoadBalancer", "true")]), ["load balancer on the VIPs"]);
        assert!(errors(&[("loadBalancers", "8443")]).is_empty());
    }
}
