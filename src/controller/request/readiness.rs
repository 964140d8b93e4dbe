//! Endpoint readiness of a Service, by node. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use vipcast_base::ip_version::IpVersion;

/// The maximum number of nodes that a message names.
const MAX_NAMED_NODES: usize = 3;
/// The namespace and name of the Service whose endpoints are the API servers.
pub(crate) const API_SERVICE: (&str, &str) = ("default", "kubernetes");

/// A summary of one EndpointSlice or Endpoints object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// The IP family of the endpoints. `None` counts for both families, because Endpoints list only the primary one.
    pub(crate) family: Option<IpVersion>,
    /// Whether any endpoint is ready, wherever it is.
    pub(crate) is_ready: bool,
    /// Whether any endpoint is serving, including terminating ones.
    pub(crate) is_serving: bool,
    /// The nodes with ready endpoints.
    pub(crate) ready: BTreeSet<String>,
    /// The nodes with serving endpoints.
    pub(crate) serving: BTreeSet<String>,
    /// The endpoints' addresses, if they are API servers.
    pub(crate) servers: BTreeSet<IpAddr>,
}

impl Readiness {
    /// Adds an endpoint with its `ready` and `serving` conditions.
    pub fn add_endpoint(&mut self, node: Option<&str>, ready: bool, serves: bool) {
        self.is_ready |= ready;
        self.is_serving |= serves;

        let Some(node) = node.map(str::to_lowercase) else { return };
        if ready {
            self.ready.insert(node.clone());
        }
        if serves {
            self.serving.insert(node);
        }
    }

    /// Merges several summaries.
    #[cfg(test)]
    pub(crate) fn join<'a>(all: impl Iterator<Item = &'a Self>) -> Self {
        let mut joined = Self::default();
        for summary in all {
            joined.is_ready |= summary.is_ready;
            joined.is_serving |= summary.is_serving;
            joined.ready.extend(summary.ready.iter().cloned());
            joined.serving.extend(summary.serving.iter().cloned());
        }
        joined
    }

    /// Whether any endpoint can receive traffic. Terminating endpoints count if there are no ready ones.
    #[must_use]
    pub(crate) const fn has_endpoints(&self) -> bool {
        self.is_ready || self.is_serving
    }

    /// The nodes with ready endpoints or, if there are none, with serving ones.
    #[must_use]
    pub(crate) const fn nodes(&self) -> &BTreeSet<String> {
        if self.is_ready { &self.ready } else { &self.serving }
    }
}

/// Says that only these nodes can serve a Service with policy Local.
pub(crate) fn local_policy_reason(nodes: &BTreeSet<String>) -> String {
    let named: Vec<&str> = nodes.iter().take(MAX_NAMED_NODES).map(String::as_str).collect();
    let more = if nodes.len() > MAX_NAMED_NODES { " and others" } else { "" };
    format!("externalTrafficPolicy is Local and the endpoints are on {}{more}", named.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminating_endpoints_count_if_none_is_ready() {
        let of = |all: &[(&str, bool, bool)]| {
            let mut readiness = Readiness::default();
            for (node, ready, serves) in all {
                readiness.add_endpoint(Some(node), *ready, *serves);
            }
            (readiness.has_endpoints(), readiness.nodes().iter().cloned().collect::<Vec<_>>())
        };
        let nodes = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        assert_eq!(of(&[]), (false, nodes(&[])));
        assert_eq!(of(&[("N1", true, true), ("n2", false, true), ("n3", false, false)]), (true, nodes(&["n1"])));
        assert_eq!(of(&[("n2", false, true), ("n3", false, false)]), (true, nodes(&["n2"])));
        assert_eq!(of(&[("n3", false, false)]), (false, nodes(&[])));
    }

    #[test]
    fn slices_are_merged() {
        let mut one = Readiness::default();
        let mut other = Readiness::default();
        one.add_endpoint(Some("n1"), false, true);
        other.add_endpoint(Some("n2"), true, true);
        other.add_endpoint(None, true, true);
        let joined = Readiness::join([&one, &other].into_iter());
        assert_eq!(joined.nodes(), &BTreeSet::from(["n2".to_owned()]));
    }
}
