//! Creates, observes and removes the Services of the imitated cluster.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::guide::{first_service, quick_start};
use super::pods::{DAEMON_SETS, SERVICES_PODS};
use super::rig::{FIRST_SERVER, Rig};
use crate::expect::{MAIN_SLICE, wait_first_reply};
use crate::json::Lookup as _;
use crate::parts::api::{Api, LEASES};
use crate::parts::probe::Probe;
use crate::parts::service::{POOL, SERVICES, Service, ready_on};
use crate::support::manifests::name;
use crate::support::services::IPV6_SLICE;
use crate::wait::{self, TIMEOUT};

/// The ConfigMap of `manifest services`.
pub(super) const POOL_NAME: &str = "vipcast-pool";
/// The status document of a pod that serves only Services.
const STATUS_URL: &str = "http://127.0.0.1:2113/status";
const PING_INTERVAL: Duration = Duration::from_millis(50);

/// Creates a Service with ready endpoints in both families, unless it exists.
pub(super) fn create(api: &Api, name: &str, annotations: &[(&str, &str)], spec: &Value) -> Result<Service> {
    let service = Service::create(api, name, annotations, spec)?;
    service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    service.set_endpoints6(IPV6_SLICE, &[ready_on("n3")])?;
    Ok(service)
}

/// Creates the Service of k3s's ingress controller. Here it is in the namespace `default`.
pub(super) fn create_traefik(api: &Api) -> Result<Service> {
    let ports = json!([{"name": "http", "port": 80}, {"name": "https", "port": 443}]);
    create(api, "traefik", &[], &json!({"ipFamilyPolicy": "PreferDualStack", "ports": ports}))
}

/// Waits until a Service's status has exactly this address.
pub(super) fn wait_address(service: &Service, address: IpAddr) -> Result<()> {
    service.wait_status(&[&address.to_string()], TIMEOUT)
}

impl Rig<'_> {
    /// Runs the README's command for Services.
    pub(super) fn install_services(&mut self) -> Result<()> {
        self.run(FIRST_SERVER, &quick_start("manifest services")?).map(drop)
    }

    /// Creates the documented Service, which must answer at `address`.
    pub(super) fn expose_web(&mut self, address: IpAddr) -> Result<Service> {
        self.run(FIRST_SERVER, &first_service()?.replace("--watch", ""))?;
        let web = create(&self.api()?, "web", &[], &json!({}))?;
        wait_address(&web, address)?;
        self.wait_ping(address)?;
        Ok(web)
    }

    pub(super) fn wait_ping(&self, address: IpAddr) -> Result<()> {
        wait_first_reply(&Probe::start(&self.cluster.site.lab.client, address, PING_INTERVAL)?).map(drop)
    }

    /// Removes the pods for Services with their pool and Leases, and all Services.
    pub(super) fn remove_services(&mut self) -> Result<()> {
        let api = self.api()?;
        api.delete(&format!("{DAEMON_SETS}/{SERVICES_PODS}"))?;
        self.sync()?;
        api.delete(&format!("{POOL}/{POOL_NAME}"))?;
        for lease in api.list(LEASES)?.iter().filter(|lease| name(lease).starts_with("plndr-svcs")) {
            api.delete(&format!("{LEASES}/{}", name(lease)))?;
        }
        for service in api.list(SERVICES)? {
            api.merge(&format!("{SERVICES}/{}", name(&service)), &json!({"metadata": {"finalizers": null}}))?;
        }
        self.cluster.delete_all(SERVICES)
    }

    /// The items of one list in the status documents of all pods for Services.
    fn status_items(&self, list: &str) -> Result<Vec<Value>> {
        let mut items = Vec::new();
        for number in self.pods.nodes_of(SERVICES_PODS) {
            let status = self.host(number)?.exec("curl", &["-fsS", "--max-time", "5", STATUS_URL])?;
            items.extend_from_slice(serde_json::from_str::<Value>(&status)?.items_at(list));
        }
        Ok(items)
    }

    /// Fails unless a pod reports that it has bound the address.
    pub(super) fn expect_served(&self, address: IpAddr) -> Result<()> {
        let vips = self.status_items("/vips")?;
        let is_bound = |vip: &Value| vip.text_at("/address") == address.to_string() && vip.is_true_at("/bound");
        ensure!(vips.iter().any(is_bound), "the pods have {}", json!(vips));
        Ok(())
    }

    /// Waits for a finding with this code that mentions `text`.
    pub(super) fn wait_finding(&self, code: &str, text: &str) -> Result<()> {
        wait::until(&format!("the finding {code} with {text:?}"), TIMEOUT, || {
            let findings = self.status_items("/findings")?;
            let finding = findings.iter().find(|one| one.text_at("/code") == code && one.to_string().contains(text));
            println!("    finding: {}", finding.with_context(|| format!("the findings are {}", json!(findings)))?);
            Ok(())
        })
    }

    pub(super) fn wait_no_finding(&self) -> Result<()> {
        wait::until("all findings to end", TIMEOUT, || {
            let findings = self.status_items("/findings")?;
            ensure!(findings.is_empty(), "the findings are {}", json!(findings));
            Ok(())
        })
    }
}
