//! Collects `vipcast report --cluster`: the cluster view, each process's status, and the objects and logs in the API.
//!
//! [`objects`] chooses the fields of each object. No Secret is read.

mod objects;

use std::collections::BTreeSet;

use futures::{StreamExt as _, stream};
use kube::Resource as _;
use serde_json::Value;

use super::api::{self, Api, percent_encode};
use super::data::{ClusterData, statuses};
use super::pod::Pod;
use super::{ClusterReader, Error, Overview, Scope, Target, render};
use crate::commands::report::BugReport;
use vipcast_controller::metallb::{Kind, Object};
use vipcast_runtime::clock::wall;
use vipcast_settings::options::METALLB_NAMESPACE;

/// How much of each container's log is requested.
const LOG_LINES: usize = 2000;
/// The number of logs that are requested at a time.
const CONCURRENCY: usize = 8;
/// The number of Events that are kept, of which each Service can have several.
const MAX_EVENTS: usize = 1000;

impl ClusterReader {
    /// Anything that cannot be read becomes an omission of the report, unless no node can be found.
    pub(crate) async fn report(&self) -> Result<BugReport, Error> {
        let mut cluster = self.collect(Scope::Everything).await?;
        cluster.responses.sort_by_key(|response| response.process());

        let mut report = BugReport::default();
        let overview = Overview::new(&cluster, wall());
        report.add_text("status of the cluster", &render(&overview));
        for warning in &overview.warnings {
            report.omit(warning);
        }
        for node in overview.nodes.iter().filter(|node| !node.reachable) {
            report.omit(format_args!("no status from {}: {}", node.node, node.reason.as_deref().unwrap_or_default()));
        }

        match &self.target {
            Target::Api { api, namespace } => add_api(&mut report, api, namespace, &cluster).await,
            Target::Nodes(_) => report.omit("--node reads no options, logs or objects; run `vipcast report` on a node"),
        }
        for response in &cluster.responses {
            let Ok(status) = &response.status else { continue };
            let address = response.instance.address.as_ref().map(|address| format!(" at {address}"));
            report.add_status(&format!("{}{}", status.node, address.unwrap_or_default()), status);
        }
        Ok(report)
    }
}

async fn add_api(report: &mut BugReport, api: &Api, namespace: &str, cluster: &ClusterData) {
    let pods_path = format!("/api/v1/namespaces/{namespace}/pods");
    let (version, nodes, pods, events) = tokio::join!(
        api.get::<Value>("/version"),
        api.list::<Value>("/api/v1/nodes"),
        api.list::<Pod>(&pods_path),
        api.list::<Value>("/api/v1/events?fieldSelector=source%3Dvipcast"),
    );
    if let Some(version) = or_omit(report, "the version of Kubernetes", version) {
        report.add_objects("version of Kubernetes", [version]);
    }
    if let Some(nodes) = or_omit(report, "the Nodes", nodes) {
        report.add_objects("Nodes", nodes.iter().map(objects::node));
    }
    let pods = or_omit(report, "the pods", pods).unwrap_or_default();
    report.add_objects("pods", pods.iter().filter_map(objects::pod));
    report.add_objects("Leases", cluster.leases.iter().filter_map(objects::lease));
    report.add_objects("Services", cluster.services.iter().map(|service| objects::service(service.json())));
    report.add_objects("pool ConfigMaps", &cluster.pools);

    // A pod that cannot start has no status.
    let from_pods = pods.iter().filter_map(|pod| pod.daemon_container()?.option(&METALLB_NAMESPACE));
    let from_statuses = statuses(&cluster.responses).filter_map(|status| status.metallb_namespace.as_deref());
    let metallb_namespaces: BTreeSet<&str> = from_pods.chain(from_statuses).collect();
    for namespace in metallb_namespaces.into_iter().filter(|namespace| !namespace.is_empty()) {
        add_metallb_objects(report, api, namespace).await;
    }

    if let Some(mut events) = or_omit(report, "the Events", events) {
        events.sort_by_cached_key(objects::event_time);
        let older = events.len().saturating_sub(MAX_EVENTS);
        report.add_objects("Events", events.iter().skip(older).map(objects::event));
    }
    add_logs(report, api, &pods_path, &pods).await;
}

async fn add_metallb_objects(report: &mut BugReport, api: &Api, namespace: &str) {
    for kind in Kind::CONFIGURATION {
        let title = format!("{} objects in {namespace}", kind.name());
        let list = api.list::<Value>(&Object::url_path(&kind, Some(&percent_encode(namespace)))).await;
        if let Some(list) = or_omit(report, &format!("the {title}"), list) {
            report.add_objects(&title, list.iter().map(objects::metallb));
        }
    }
}

/// Adds the log of each daemon's container, and that of its predecessor if it has been restarted.
async fn add_logs(report: &mut BugReport, api: &Api, pods_path: &str, pods: &[Pod]) {
    let mut requests = Vec::new();
    for pod in pods {
        let Some((name, container)) = pod.name().zip(pod.daemon_container()) else { continue };
        let query = format!("container={}&tailLines={LOG_LINES}", percent_encode(container.name()));
        let path = format!("{pods_path}/{}/log?{query}", percent_encode(name));
        if pod.has_restarted() {
            requests.push((format!("previous log of pod {name}"), format!("{path}&previous=true")));
        }
        requests.push((format!("log of pod {name}"), path));
    }

    let responses = stream::iter(&requests).map(|(_, path)| api.get_text(path)).buffered(CONCURRENCY);
    let logs: Vec<_> = responses.collect().await;
    for ((title, _), log) in requests.iter().zip(logs) {
        if let Some(log) = or_omit(report, &format!("the {title}"), log) {
            report.add_log(title, log.lines());
        }
    }
}

/// The response, or `None` after recording that the report lacks `part`.
fn or_omit<T>(report: &mut BugReport, part: &str, response: Result<T, api::Error>) -> Option<T> {
    match response {
        Ok(value) => return Some(value),
        // The error's own remedy, a viewer's permissions, does not cover these requests.
        Err(api::Error::Forbidden) => {
            report.omit(format_args!("failed to read {part}: forbidden; use an administrator's kubeconfig"));
        }
        Err(error) => report.omit(format_args!("failed to read {part}: {error}")),
    }
    None
}

#[cfg(test)]
mod tests;
