//! The set-up that the health scenarios share.

use anyhow::Result;

use crate::cluster::Cluster;
use crate::parts::healthz::Healthz;
use crate::parts::router::Router;
use crate::parts::vipcast::VipcastSpec;

/// The flag with the URL of the health check, or `off`.
pub(super) const CHECK_ADDRESS: &str = "controlPlaneHealthCheckAddress";

/// Makes a node check its mock health endpoint once per second.
pub(super) fn with_mock_check(spec: VipcastSpec) -> VipcastSpec {
    let spec = spec.flag(CHECK_ADDRESS, Healthz::url());
    spec.flag("controlPlaneHealthCheckPeriodSeconds", 1).flag("controlPlaneHealthCheckTimeoutSeconds", 1)
}

/// An anycast node with the default health check, which takes its CA from the kubeconfig.
pub(super) fn spec_with_default_check(cluster: &Cluster, number: u8, routers: &[&Router]) -> Result<VipcastSpec> {
    let spec = cluster.site.spec(number, routers).without(CHECK_ADDRESS);
    Ok(spec.flag("k8sConfigPath", cluster.kubeconfig(number)?.display()))
}
