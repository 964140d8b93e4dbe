//! Reads the reserved addresses that an earlier build published for its host.

use std::convert::Infallible;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::client::Body;

use crate::inputs::reservations::{lease_name, list};
use crate::reconcile::ReservedBy;
use crate::reconcile::admission::ClusterReserved;
use vipcast_settings::testing::config;

#[tokio::test]
async fn stored_reservations_are_read_whole() {
    let mut lease: Lease =
        serde_json::from_str(include_str!("../../../../tests/golden/stored/5-reserved.json")).unwrap();
    let election = config(&[("leaderElection", "true")], &[]).election.unwrap();
    assert_eq!(lease.metadata.name.as_deref(), Some(lease_name(&election, "n1").parts().1));

    // A record expires after a day.
    lease.spec.as_mut().unwrap().renew_time = Some(MicroTime(Timestamp::now()));
    let leases = serde_json::json!({"metadata": {}, "items": [lease]}).to_string();
    let server = tower::service_fn(move |_: http::Request<Body>| {
        let response = http::Response::new(Body::from(leases.clone().into_bytes()));
        std::future::ready(Ok::<_, Infallible>(response))
    });

    let addresses = [
        ("10.77.0.1", ReservedBy::Router),
        ("10.77.0.11", ReservedBy::Node),
        ("10.88.0.40", ReservedBy::ControlPlane),
        ("fd77::11", ReservedBy::Node),
    ];
    let expected = ClusterReserved {
        addresses: addresses.map(|(address, reason)| (address.parse().unwrap(), reason)).into(),
        subnets: ["10.77.0.0/24", "fd77::/64"].map(|subnet| subnet.parse().unwrap()).into(),
        ..ClusterReserved::default()
    };
    assert_eq!(list(&election, kube::Client::new(server, "default")).await.unwrap(), expected);
}
