//! Discovery of the cluster's API servers from the endpoints of the `kubernetes` Service.

use std::net::SocketAddr;

use k8s_openapi::api::core::v1::Endpoints;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use kube::api::{Api, ListParams};

use super::follow::is_denial;

/// The namespace of the `kubernetes` Service.
const NAMESPACE: &str = "default";
/// Assumed if the endpoints name no port.
const DEFAULT_PORT: u16 = 6443;

/// Reads EndpointSlices, or Endpoints if those are denied. If both are denied, the error is that of EndpointSlices.
pub(super) async fn api_servers(client: Client) -> kube::Result<Vec<SocketAddr>> {
    let params = ListParams::default().labels("kubernetes.io/service-name=kubernetes");
    let denial = match Api::namespaced(client.clone(), NAMESPACE).list(&params).await {
        Err(error) if is_denial(&error) => error,
        result => return result.map(|list| from_slices(&list.items)),
    };
    let params = ListParams::default().fields("metadata.name=kubernetes");
    match Api::namespaced(client, NAMESPACE).list(&params).await {
        Err(error) if is_denial(&error) => Err(denial),
        result => result.map(|list| from_endpoints(&list.items)),
    }
}

pub(super) fn from_slices(slices: &[EndpointSlice]) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for slice in slices {
        let port = slice.ports.iter().flatten().find_map(|port| u16::try_from(port.port?).ok());
        for ip in slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses) {
            addresses.push((ip, port));
        }
    }
    sorted_socket_addrs(addresses.into_iter())
}

fn from_endpoints(objects: &[Endpoints]) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for subset in objects.iter().flat_map(|object| object.subsets.iter().flatten()) {
        let port = subset.ports.iter().flatten().find_map(|port| u16::try_from(port.port).ok());
        for address in subset.addresses.iter().flatten() {
            addresses.push((&address.ip, port));
        }
    }
    sorted_socket_addrs(addresses.into_iter())
}

/// Combines each IP address with its port, and skips what is not an IP address.
fn sorted_socket_addrs<'a>(addresses: impl Iterator<Item = (&'a String, Option<u16>)>) -> Vec<SocketAddr> {
    let parsed = addresses.filter_map(|(ip, port)| {
        let ip = ip.parse().ok()?;
        Some(SocketAddr::new(ip, port.unwrap_or(DEFAULT_PORT)))
    });
    let mut sorted: Vec<SocketAddr> = parsed.collect();
    sorted.sort_unstable();
    sorted.dedup();
    sorted
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kube::client::tests::scripted_client;

    #[tokio::test]
    async fn endpoints_stand_in_only_for_slices_that_are_denied() {
        let slice = json!({"addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"]}]});
        let endpoints = json!({"subsets": [{"addresses": [{"ip": "10.0.0.2"}], "ports": [{"port": 443}]}]});
        // The status for each kind, and the server that is found or the kind that the error names.
        let cases = [
            ([200, 200], Ok("10.0.0.1:6443")),
            ([403, 200], Ok("10.0.0.2:443")),
            ([403, 403], Err("endpointslices")),
            ([500, 200], Err("endpointslices")),
        ];
        for (codes, expected) in cases {
            let items = [slice.clone(), endpoints.clone()];
            let client = scripted_client(move |path| {
                let kind = path.rsplit('/').next().unwrap();
                let index = usize::from(kind == "endpoints");
                let body = match codes[index] {
                    200 => json!({"metadata": {}, "items": [items[index]]}),
                    code => json!({"status": "Failure", "code": code, "message": kind}),
                };
                (codes[index], body.to_string())
            });
            match (api_servers(client).await, expected) {
                (Ok(servers), Ok(server)) => assert_eq!(servers, [server.parse().unwrap()]),
                (Err(kube::Error::Api(status)), Err(kind)) => assert_eq!(status.message, kind),
                (result, _) => panic!("{codes:?}: {result:?}"),
            }
        }
    }
}
