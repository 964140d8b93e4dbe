//! Health checks that cannot verify the API server's certificate.

use anyhow::{Result, ensure};

use super::fixture::{CHECK_ADDRESS, spec_with_default_check};
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::wait_equal;
use crate::lab::node_address;
use crate::parts::pki::Pki;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::PREFIX;
use crate::wait::TIMEOUT;

/// The only node that runs vipcast.
const NODE: u8 = 1;

/// A certificate that cannot be verified is logged as an error, and the node advertises nothing.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let unrelated_pki = Pki::create(&cluster.site.lab.run.dir().join("unrelated-pki"))?;
    let valid_spec = spec_with_default_check(cluster, NODE, &[&bird])?;
    let without_kubeconfig = valid_spec.clone().flag("k8sConfigPath", "/nowhere/admin.conf");
    let wrong_ca = valid_spec.clone().flag("controlPlaneHealthCheckCAPath", unrelated_pki.ca.display());
    let wrong_name = valid_spec.flag("controlPlaneHealthCheckServerName", "other.example");

    // Each configuration, and the fragments of its error: the cause, and the flags or files that would fix it.
    let cases = [
        (wrong_ca, vec!["invalid peer certificate: ", "CAPath"]),
        (wrong_name, vec!["not valid for name", "other"]),
        (
            without_kubeconfig.clone(),
            vec!["there is no kubeconfig /nowhere/admin.conf", "CAPath", "pki/ca.crt", "Address off"],
        ),
    ];

    for (spec, fragments) in cases {
        let vipcast = cluster.site.vipcast(NODE, &spec)?;
        bird.wait_established(node_address(NODE), TIMEOUT)?;
        let mut error = event("health_check_invalid").level("ERROR");
        for fragment in fragments {
            error = error.mentions(fragment);
        }
        vipcast.wait_log(&error, TIMEOUT)?;
        ensure!(bird.paths(PREFIX)?.is_empty(), "the VIP is advertised although the certificate is not verified");
        vipcast.kill();
    }

    // Without a kubeconfig, the check works with an explicit CA, or can be turned off.
    let explicit_ca = without_kubeconfig.clone().flag("controlPlaneHealthCheckCAPath", cluster.pki.ca.display());
    let no_check = without_kubeconfig.flag(CHECK_ADDRESS, "off");
    for spec in [explicit_ca, no_check] {
        let vipcast = cluster.site.vipcast(NODE, &spec)?;
        wait_equal(&bird, &[NODE])?;
        vipcast.kill();
        bird.wait_gone(PREFIX, None, TIMEOUT)?;
    }
    Ok(())
}
