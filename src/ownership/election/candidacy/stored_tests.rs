//! Reads the candidate Leases that earlier builds wrote.

use kube::ResourceExt as _;

use super::*;
use crate::election::store::kubernetes::KubernetesStore;
use vipcast_base::vip::{HealthImpairment, NodeHealth};
use vipcast_integrations::kube::Endpoints;
use vipcast_settings::testing::config;

/// The node `nN` has the address `10.77.0.1N`.
fn healthy(instance: &str, version: &str, renewed: i64) -> CandidateRecord {
    CandidateRecord {
        candidate: Candidate { node: instance[..2].to_owned(), instance: instance.to_owned() },
        health: NodeHealth::Healthy,
        impairment: None,
        reason: String::new(),
        established_sessions: 1,
        page: Some(format!("http://10.77.0.1{}:2112/", &instance[1..2])),
        renewed: Some(MicroTime(renewed)),
        version: Version(version.to_owned()),
    }
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "a table of samples")]
async fn stored_candidates_are_read_whole() {
    let preferred = Priority { value: 150, failback: Some(Duration::from_secs(600)) };
    let cases = [
        (
            include_str!("../../../../tests/golden/stored/1-candidate.json"),
            CandidateRecord {
                health: NodeHealth::Drained,
                reason: "drained by its operator".to_owned(),
                established_sessions: 0,
                page: None,
                ..healthy("n2/036a7dffcbf0dfdf", "105", 1799163735204873)
            },
            Priority::default(),
        ),
        (
            include_str!("../../../../tests/golden/stored/2-candidate.json"),
            healthy("n1/f6249453c3d3f547", "74", 1799163318067641),
            Priority::default(),
        ),
        (
            include_str!("../../../../tests/golden/stored/3-candidate.json"),
            healthy("n1/9be20dfa111cb89b.10fecf8db806.1ebec615273f", "76", 1799163017311561),
            preferred,
        ),
        (
            include_str!("../../../../tests/golden/stored/4-candidate.json"),
            healthy("n1/84c335c0a457b531.38bd9f9afdfc.1ebec615273f", "76", 1799164247256788),
            preferred,
        ),
        (
            include_str!("../../../../tests/golden/stored/5-candidate.json"),
            healthy("n1/3f6857fe418ae243.ee2278475ff9.1ebec615273f", "117", 1799164503906345),
            preferred,
        ),
        (
            include_str!("../../../../tests/golden/stored/6-candidate.json"),
            CandidateRecord {
                health: NodeHealth::Starting,
                reason: "waiting for the first BGP session".to_owned(),
                established_sessions: 0,
                ..healthy("n1/32cb8d8a89d98017.41ee687e7250.1ebec615273f", "212", 1799173174144759)
            },
            Priority::default(),
        ),
        (
            include_str!("../../../../tests/golden/stored/7-candidate.json"),
            CandidateRecord {
                health: NodeHealth::Disconnected,
                impairment: Some(HealthImpairment::Degraded),
                reason: "no BGP session is established".to_owned(),
                established_sessions: 0,
                ..healthy("n1/c0b9e58b2e5c3837.40841d13d4a5.1ebec615273f", "646", 1799173230733824)
            },
            Priority::default(),
        ),
        (
            include_str!("../../../../tests/golden/stored/8-candidate.json"),
            CandidateRecord {
                health: NodeHealth::Disconnected,
                impairment: Some(HealthImpairment::Degraded),
                reason: "no BGP session is established".to_owned(),
                established_sessions: 0,
                ..healthy("n3/a00f4c734d69d12c.4cdc73603366.1ebec615273f", "165", 1799162853398745)
            },
            preferred,
        ),
    ];
    let election = config(&[("leaderElection", "true")], &[]).election.unwrap();
    let store = Arc::new(KubernetesStore::new(Endpoints::fixed(Vec::new())));
    let candidacy = Candidacy::new(election, "n2", "n2/1".to_owned(), store);
    for (sample, expected_record, expected_priority) in cases {
        let lease: Lease = serde_json::from_str(sample).unwrap();
        let CandidateReport { record, contact, peering, withdrawn, priority, settings } =
            candidacy.parse_lease(lease.clone()).unwrap();
        assert_eq!((&record, priority), (&expected_record, expected_priority));

        let instance = &record.candidate.instance;
        let encoded = [
            encode_for(instance, contact.as_ref()),
            encode_for(instance, peering.as_ref()),
            if withdrawn.is_empty() { None } else { encode_for(instance, Some(&withdrawn)) },
            encode_for(instance, settings.as_deref()),
        ];
        assert_eq!(encoded, [HEARTBEAT, PEERING, WITHDRAWN, SETTINGS].map(|key| lease.annotations().get(key).cloned()));
    }
}
