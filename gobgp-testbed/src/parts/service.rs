//! Creates LoadBalancer Services and their endpoints directly, because no controller is running.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::api::Api;
use crate::wait;

/// Where the scenarios' Services are.
pub const SERVICES: &str = "/api/v1/namespaces/default/services";
/// Where their endpoints are.
pub const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
/// What people are told of them.
pub const EVENTS: &str = "/api/v1/namespaces/default/events";
/// The annotation with their addresses.
pub const ADDRESSES: &str = "kube-vip.io/loadbalancerIPs";

/// A Service of the API.
#[derive(Debug, Clone)]
pub struct Service {
    api: Api,
    /// Its name in the namespace `default`.
    pub name: String,
}

/// An endpoint: its node, and whether it is ready and whether it serves.
pub type Endpoint<'a> = (&'a str, bool, bool);

impl Service {
    /// Creates one for port 80 with these annotations, and what else its `spec` says.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn create(api: &Api, name: &str, annotations: &[(&str, &str)], spec: &Value) -> Result<Self> {
        let annotations: Value = annotations.iter().map(|(key, value)| ((*key).to_owned(), json!(value))).collect();
        let mut whole = json!({
            "type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "selector": {"app": name},
            "ports": [{"name": "http", "protocol": "TCP", "port": 80}],
        });
        let fields = spec.as_object().into_iter().flatten();
        whole.as_object_mut().context("no object")?.extend(fields.map(|(key, value)| (key.clone(), value.clone())));
        let meta = json!({"name": name, "annotations": annotations});
        api.create(SERVICES, &json!({"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": whole}))?;
        Ok(Self { api: api.clone(), name: name.to_owned() })
    }

    /// One at this address.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn at(api: &Api, name: &str, address: &str) -> Result<Self> {
        Self::create(api, name, &[(ADDRESSES, address)], &json!({}))
    }

    fn path(&self) -> String {
        format!("{SERVICES}/{}", self.name)
    }

    /// Changes it; what is null goes.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn patch(&self, patch: &Value) -> Result<()> {
        self.api.merge(&self.path(), patch)
    }

    /// Gives it another address, or none.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn set_address(&self, address: Option<&str>) -> Result<()> {
        self.patch(&json!({"metadata": {"annotations": {ADDRESSES: address}}}))
    }

    /// Who stands behind it, by one slice of this name.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn set_endpoints(&self, slice: &str, endpoints: &[Endpoint<'_>]) -> Result<()> {
        self.set_backends(slice, 8080, |number| format!("10.244.0.{}", number + 1), endpoints)
    }

    /// The same by IPv6.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn set_endpoints6(&self, slice: &str, endpoints: &[Endpoint<'_>]) -> Result<()> {
        self.set_backends(slice, 8080, |number| format!("fd00:244::{}", number + 1), endpoints)
    }

    /// The same where somebody answers: at this port, and at the address of each endpoint by its place in the list.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn set_backends(
        &self,
        slice: &str,
        port: u16,
        address: impl Fn(usize) -> String,
        endpoints: &[Endpoint<'_>],
    ) -> Result<()> {
        let endpoint = |(number, (node, ready, serves)): (usize, &Endpoint<'_>)| {
            let conditions = json!({"ready": ready, "serving": serves, "terminating": *serves && !ready});
            json!({"addresses": [address(number)], "nodeName": node, "conditions": conditions})
        };
        let name = format!("{}-{slice}", self.name);
        let endpoints: Vec<Value> = endpoints.iter().enumerate().map(endpoint).collect();
        let labels = json!({"kubernetes.io/service-name": self.name});
        let family = if address(0).contains(':') { "IPv6" } else { "IPv4" };
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": family,
            "metadata": {"name": name, "labels": labels}, "endpoints": endpoints,
            "ports": [{"name": "http", "protocol": "TCP", "port": port}],
        });
        let (code, answer) = self.api.request("POST", SLICES, Some(&slice))?;
        if code == 409 {
            let (code, answer) = self.api.request("PATCH", &format!("{SLICES}/{name}"), Some(&slice))?;
            ensure!(code == 200, "PATCH {name}: {code} {answer}");
            return Ok(());
        }
        ensure!(code == 201, "POST {name}: {code} {answer}");
        Ok(())
    }

    /// Takes a slice away.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn delete_endpoints(&self, slice: &str) -> Result<()> {
        self.api.delete(&format!("{SLICES}/{}-{slice}", self.name))
    }

    /// Deletes it.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn delete(&self) -> Result<()> {
        self.api.delete(&self.path())
    }

    /// The whole object.
    ///
    /// # Errors
    /// When there is none.
    pub fn object(&self) -> Result<Value> {
        let (code, object) = self.api.request("GET", &self.path(), None)?;
        ensure!(code == 200, "GET {}: {code} {object}", self.name);
        Ok(object)
    }

    /// Waits until its status has these addresses and no others.
    ///
    /// # Errors
    /// When it has not in time.
    pub fn wait_status(&self, addresses: &[&str], within: Duration) -> Result<()> {
        wait::until(&format!("the status of {} to have {addresses:?}", self.name), within, || {
            let object = self.object()?;
            let ingress = object.pointer("/status/loadBalancer/ingress").and_then(Value::as_array);
            let there: Vec<IpAddr> =
                ingress.into_iter().flatten().filter_map(|one| one.get("ip")?.as_str()?.parse().ok()).collect();
            let expected: Vec<IpAddr> = addresses.iter().map(|text| text.parse()).collect::<Result<_, _>>()?;
            ensure!(there == expected, "it has {there:?}");
            Ok(())
        })
    }

    /// What Events on it say, by reason and message, in any order.
    ///
    /// # Errors
    /// When the server does not say.
    pub fn events(&self) -> Result<Vec<String>> {
        self.api.events(EVENTS, "Service", &self.name)
    }

    /// Waits until an Event on it says this.
    ///
    /// # Errors
    /// When none does in time; with those there are.
    pub fn wait_event(&self, output: &str, within: Duration) -> Result<()> {
        wait::until(&format!("an Event on {}: {output:?}", self.name), within, || {
            let events = self.events()?;
            ensure!(events.iter().any(|event| event == output), "there are {events:#?}");
            Ok(())
        })
    }
}
