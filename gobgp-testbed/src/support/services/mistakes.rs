//! Creates Services, and asserts that the nodes report why they are not served.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::observe::status_document;
use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, wait_warning};
use crate::json::Lookup as _;
use crate::parts::api::Api;
use crate::parts::service::{Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::support::preflight::inspect;
use crate::wait::{self, TIMEOUT};

/// One of these nodes allocates and places the addresses, and the other has to reach the same findings.
pub(crate) const RUNNING_NODES: [u8; 2] = [1, 2];

pub(crate) fn create(api: &Api, name: &str, annotations: &[(&str, &str)]) -> Result<Service> {
    let service = Service::create(api, name, annotations, &json!({}))?;
    service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    Ok(service)
}

/// Each Service has its cause in all outputs, and no other Service has a finding.
pub(crate) fn expect_reported(cluster: &Cluster, spec: &VipcastSpec, expected: &[(&Service, &str)]) -> Result<()> {
    let causes: Vec<&str> = expected.iter().map(|(_, cause)| *cause).collect();
    wait_causes(cluster, "service", &causes)?;
    let checks = inspect(cluster.site.node(1)?, spec)?.checks;
    for (service, cause) in expected {
        wait_warning(|| service.events(), cause)?;
        let check = checks.get(&format!("Service default/{}", service.name));
        ensure!(check.is_some_and(|check| check.text.contains(cause)), "check lacks {cause:?}: {checks:#?}");
    }
    Ok(())
}

/// Waits until each node has exactly these findings about objects of one kind.
pub(crate) fn wait_causes(cluster: &Cluster, kind: &str, expected: &[&str]) -> Result<()> {
    wait::until(&format!("the findings {expected:?}"), TIMEOUT * 2, || {
        for number in RUNNING_NODES {
            let status = status_document(cluster.site.node(number)?)?;
            let all = status.get("findings").and_then(Value::as_array).into_iter().flatten();
            let found: Vec<&Value> = all.filter(|finding| finding.text_at("/object/kind") == kind).collect();
            let is_found = |cause: &&str| found.iter().any(|finding| finding.text_at("/cause").contains(cause));
            ensure!(found.len() == expected.len() && expected.iter().all(is_found), "n{number} has {found:#?}");
        }
        Ok(())
    })
}
