use std::sync::Arc;

use super::*;
use crate::pools::model::PoolScope;
use crate::pools::model::tests::pool;
use crate::request::Port;

/// A Service in the namespace `shop`.
#[derive(Clone)]
struct Case {
    request: ServiceRequest,
    pool_request: PoolRequest,
}

fn parsed(addresses: &[&str]) -> Vec<IpAddr> {
    addresses.iter().map(|text| text.parse().unwrap()).collect()
}

impl Case {
    fn new(uid: &str, port: u16) -> Self {
        let ports = [Port { protocol: "TCP".to_owned(), port }].into();
        let request =
            ServiceRequest { uid: uid.to_owned(), ports, families: vec![IpVersion::V4], ..ServiceRequest::default() };
        Self { request, pool_request: PoolRequest::default() }
    }

    fn having(mut self, pool: &str, addresses: &[&str]) -> Self {
        self.request.addresses = parsed(addresses);
        self.request.ingress = parsed(addresses);
        self.pool_request.allocated_from = Some(pool.into());
        self
    }

    fn requesting(mut self, addresses: &[&str]) -> Self {
        self.pool_request.addresses = RequestedAddresses::Exactly(parsed(addresses));
        self
    }

    fn in_pool(mut self, name: &str) -> Self {
        self.pool_request.pool = Some(name.into());
        self
    }

    fn sharing(mut self, key: &str) -> Self {
        self.pool_request.sharing_key = Some(key.to_owned());
        self
    }

    fn dual_stack(mut self, allows_single_stack: bool) -> Self {
        self.request.families = vec![IpVersion::V6, IpVersion::V4];
        self.request.allows_single_stack = allows_single_stack;
        self
    }

    /// The addresses or the error, beside `others`. They win a port conflict.
    fn outcome(&self, pools: &[AddressPool], others: &[Self]) -> String {
        let mut taken = AddressUsers::new();
        for case in others.iter().chain([self]) {
            for address in &case.request.ingress {
                taken.entry(*address).or_default().push(Arc::new(case.request.clone()));
            }
        }
        let sharing_key = |request: &ServiceRequest| {
            let other = others.iter().find(|other| other.request.uid == request.uid)?;
            other.pool_request.sharing_key.as_deref()
        };
        let mut admitted = self.request.addresses.clone();
        for other in others.iter().filter(|other| other.request.ports == self.request.ports) {
            admitted.retain(|address| !other.request.ingress.contains(address));
        }

        let model = Model { pools: pools.to_vec(), ..Model::default() };
        let applicant = Applicant {
            namespace: "shop",
            request: &self.request,
            pool_request: &self.pool_request,
            admitted: &admitted,
        };
        let chosen = choose(&model, applicant, &Occupancy { taken: &taken, sharing_key: &sharing_key });
        let is_unchanged = chosen.as_ref() == Ok(&self.request.ingress);
        assert!(is_unchanged || applicant.needs_allocation(&model), "the allocator would not be woken");
        match chosen {
            Ok(addresses) => addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
            Err(error) => error.to_string(),
        }
    }
}

fn scoped(pool: AddressPool, priority: Option<u32>, namespace: &str) -> AddressPool {
    let scope = PoolScope { priority, namespaces: Some([namespace.to_owned()].into()), ..PoolScope::default() };
    AddressPool { scope: Some(scope), ..pool }
}

#[test]
fn pools_are_tried_by_priority_then_scope_then_name() {
    let pools = [
        AddressPool { auto_assign: false, ..pool("a", &["10.0.0.1-10.0.0.1"]) },
        pool("b", &["10.0.0.2-10.0.0.2"]),
        scoped(pool("c", &["10.0.0.3-10.0.0.3"]), None, "shop"),
        scoped(pool("d", &["10.0.0.4-10.0.0.4"]), Some(9), "shop"),
        scoped(pool("e", &["10.0.0.5-10.0.0.5"]), Some(2), "shop"),
        scoped(pool("f", &["10.0.0.6-10.0.0.6"]), Some(1), "bank"),
    ];
    let mut others = Vec::new();
    for expected in ["10.0.0.5", "10.0.0.4", "10.0.0.3", "10.0.0.2"] {
        assert_eq!(Case::new("web", 80).outcome(&pools, &others), expected);
        others.push(Case::new(expected, 80).having("any", &[expected]));
    }
    let web = Case::new("web", 80);
    assert_eq!(web.outcome(&pools, &others), "pool e has no free IPv4 address; extend it");
    assert_eq!(web.clone().in_pool("a").outcome(&pools, &others), "10.0.0.1");
    assert_eq!(web.clone().requesting(&["10.0.0.1"]).outcome(&pools, &others), "10.0.0.1");
    let refusal = "pool f does not admit this Service; change its serviceAllocation, or use another pool";
    assert_eq!(web.clone().in_pool("f").outcome(&pools, &others), refusal);
    assert_eq!(web.requesting(&["10.0.0.6"]).outcome(&pools, &others), refusal);
}

#[test]
fn no_edit_of_the_pools_renumbers_a_service() {
    let web = Case::new("web", 80).having("lan", &["10.0.0.7"]);
    let lan = pool("lan", &["10.0.0.1-10.0.0.9"]);
    for pools in [
        vec![],
        vec![pool("lan", &["10.0.1.1-10.0.1.9"])],
        vec![pool("renamed", &["10.0.0.1-10.0.0.9"])],
        vec![pool("lan", &["10.0.0.1-10.0.0.5"]), pool("split", &["10.0.0.6-10.0.0.9"])],
        vec![scoped(lan, None, "bank"), pool("other", &["10.0.1.1-10.0.1.9"])],
    ] {
        for case in [web.clone(), web.clone().in_pool("lan"), web.clone().requesting(&["10.0.0.7"])] {
            assert_eq!(case.outcome(&pools, &[]), "10.0.0.7", "{pools:?}");
        }
    }
}

#[test]
fn a_split_does_not_make_a_granted_pool_request_look_new() {
    let pools = vec![pool("lan", &["10.0.0.1-10.0.0.5"]), pool("split", &["10.0.0.6-10.0.0.9"])];
    let model = Model { pools, ..Model::default() };
    let needs_allocation = |Case { request, pool_request }: Case| {
        let applicant = Applicant {
            namespace: "shop",
            request: &request,
            pool_request: &pool_request,
            admitted: &request.addresses,
        };
        applicant.needs_allocation(&model)
    };
    let web = Case::new("web", 80).having("lan", &["10.0.0.7"]);
    assert!(!needs_allocation(web.clone().in_pool("lan")));
    // Without a request, the annotation follows the address.
    assert!(needs_allocation(web));
}

#[test]
fn the_owner_can_request_another_address_or_pool() {
    let pools = [pool("lan", &["10.0.0.1-10.0.0.9"]), pool("public", &["192.0.2.1-192.0.2.9"])];
    let web = Case::new("web", 80).having("lan", &["10.0.0.7"]);
    assert_eq!(web.clone().requesting(&["10.0.0.8"]).outcome(&pools, &[]), "10.0.0.8");
    assert_eq!(web.clone().in_pool("public").outcome(&pools, &[]), "192.0.2.1");
    assert!(web.clone().in_pool("gone").outcome(&pools, &[]).starts_with("pool \"gone\" does not exist"));
    assert!(web.clone().requesting(&["10.9.0.1"]).outcome(&pools, &[]).starts_with("no pool contains 10.9.0.1"));
    let mismatch = web.requesting(&["10.0.0.8"]).in_pool("public").outcome(&pools, &[]);
    assert!(mismatch.starts_with("the requested address is in pool lan, not in \"public\""), "{mismatch}");
}

#[test]
fn sharing_needs_equal_keys_and_different_ports() {
    let pools = [pool("lan", &["10.0.0.1-10.0.0.9"])];
    let others = [Case::new("dns", 53).sharing("key").having("lan", &["10.0.0.1"])];
    assert_eq!(Case::new("web", 80).sharing("key").outcome(&pools, &others), "10.0.0.1");
    assert_eq!(Case::new("web", 53).sharing("key").outcome(&pools, &others), "10.0.0.2");
    assert_eq!(Case::new("web", 80).sharing("other").outcome(&pools, &others), "10.0.0.2");
    assert!(Case::new("web", 80).requesting(&["10.0.0.1"]).outcome(&pools, &others).starts_with("10.0.0.1 is in use"));

    // Only a port conflict ends the sharing.
    assert_eq!(Case::new("web", 80).having("lan", &["10.0.0.1"]).outcome(&pools, &others), "10.0.0.1");
    assert_eq!(Case::new("web", 53).sharing("key").having("lan", &["10.0.0.1"]).outcome(&pools, &others), "10.0.0.2");
}

#[test]
fn both_families_come_from_one_pool() {
    let four = pool("a", &["10.0.0.1-10.0.0.9"]);
    let six = pool("b", &["fd00::1-fd00::9"]);
    let both = pool("c", &["fd01::1-fd01::9", "10.0.1.1-10.0.1.9"]);
    let prefers = Case::new("web", 80).dual_stack(true);
    let requires = Case::new("web", 80).dual_stack(false);
    assert_eq!(prefers.outcome(&[four.clone(), six.clone(), both.clone()], &[]), "10.0.1.1,fd01::1");
    assert_eq!(prefers.outcome(&[four.clone(), six.clone()], &[]), "fd00::1");
    assert_eq!(prefers.outcome(std::slice::from_ref(&four), &[]), "10.0.0.1");
    assert_eq!(requires.outcome(&[four.clone(), six], &[]), "pool a has no IPv6 range; add one");

    let pools = [four, both];
    assert_eq!(prefers.clone().having("a", &["10.0.0.5"]).outcome(&pools, &[]), "10.0.0.5");
    assert_eq!(prefers.having("c", &["fd01::5"]).outcome(&pools, &[]), "fd01::5,10.0.1.1");
}
