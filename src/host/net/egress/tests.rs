//! The source address with which the packets of a pod reach a server.

mod forwarding;

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

use super::*;
use crate::namespace::{Neighbor, TIMEOUT, ip, isolate, pause_programs, run, sysctl};

const VIP: &str = "192.0.2.80";
const POD: &str = "10.244.0.5";
/// A pod that no policy selects.
const OTHER_POD: &str = "10.244.0.6";
const SERVER: &str = "198.51.100.1:53";

fn address(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// This thread is a node that routes between its pods and the servers in 198.51.100.0/24.
struct Network {
    pods: Neighbor,
    servers: Neighbor,
    /// By address. A closed one could not be bound again while another test's child process has a copy.
    receivers: BTreeMap<String, UdpSocket>,
    /// Each flow has a new source port, so that no conntrack entry decides its address.
    last_port: u16,
}

impl Network {
    async fn start() -> Self {
        isolate();
        // The kernel keeps packets in order only on one CPU.
        let mut cpus = CpuSet::new();
        cpus.set(sched_getcpu());
        sched_setaffinity(None, &cpus).unwrap();
        sysctl("ipv4/ip_forward", "1");
        let network =
            Self { pods: Neighbor::new(), servers: Neighbor::new(), receivers: BTreeMap::new(), last_port: 10_000 };
        for (host, link, prefix, own) in
            [(&network.pods, "pods", "10.244.0", [5, 6]), (&network.servers, "eth0", "198.51.100", [1, 2])]
        {
            host.cable(link).await;
            ip(&format!("address add {prefix}.254/24 dev {link}"));
            for last in own {
                host.ip(&format!("address add {prefix}.{last}/24 dev {link}"));
            }
            host.ip(&format!("route add default via {prefix}.254"));
        }
        network
    }

    /// The source with which a new flow of [`POD`] arrives. `None` if a later packet of [`OTHER_POD`] comes first.
    fn source_at(&mut self, server: &str) -> Option<String> {
        let receiver = self
            .receivers
            .entry(server.to_owned())
            .or_insert_with(|| self.servers.enter(|| UdpSocket::bind(server)).unwrap());
        receiver.set_read_timeout(Some(TIMEOUT)).unwrap();
        self.last_port += 1;
        let send =
            |pod| self.pods.enter(|| UdpSocket::bind((pod, self.last_port))).unwrap().send_to(b"", server).unwrap();
        let source = || receiver.recv_from(&mut [0]).unwrap().1.ip().to_string();

        send(POD);
        send(OTHER_POD);
        let first = source();
        if first == OTHER_POD {
            return None;
        }
        assert_eq!(source(), OTHER_POD);
        Some(first)
    }
}

fn plan(route: Route, is_guarded: bool) -> Plan {
    let policy = Policy {
        address: address(VIP),
        route,
        is_guarded,
        local_pods: [address(POD)].into(),
        remote_pods: BTreeMap::new(),
        allowed: [].into(),
        denied: [].into(),
        ports: [].into(),
        includes_cluster: false,
    };
    Plan { policies: vec![policy], tunnel_port: is_guarded.then_some(7480), ..Plan::default() }
}

fn process() -> Egress {
    Egress::new(MarkMask::new(0x101e))
}

fn apply(egress: &mut Egress, plan: &Plan) {
    let errors = egress.apply(plan).errors;
    assert!(errors.is_empty(), "{errors:?}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn only_the_destinations_that_a_policy_selects_see_the_services_address() {
    type Edit = fn(&mut Plan);
    fn second() -> BTreeSet<IpNetwork> {
        ["198.51.100.2".parse().unwrap()].into()
    }
    // The sources at the first server, at the second one, and at another port of the first.
    let cases: [(Edit, _); 7] = [
        (|_| (), [VIP, VIP, VIP]),
        (|plan| plan.exempt = second(), [VIP, POD, VIP]),
        (|plan| plan.cluster = second(), [VIP, POD, VIP]),
        (|plan| (plan.cluster, plan.policies[0].includes_cluster) = (second(), true), [VIP, VIP, VIP]),
        (|plan| plan.policies[0].allowed = second(), [POD, VIP, POD]),
        (|plan| plan.policies[0].denied = second(), [VIP, POD, VIP]),
        (|plan| plan.policies[0].ports = [(17, 53), (6, 54)].into(), [VIP, VIP, POD]),
    ];
    let mut network = Network::start().await;
    let mut egress = process();
    for (case, (edit, expected)) in cases.into_iter().enumerate() {
        let mut plan = plan(Route::Here, false);
        edit(&mut plan);
        apply(&mut egress, &plan);
        let sources = [SERVER, "198.51.100.2:53", "198.51.100.1:54"].map(|server| network.source_at(server).unwrap());
        assert_eq!(sources, expected, "case {case}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_guarded_pod_never_leaves_with_another_address_even_after_the_process_has_ended() {
    let mut network = Network::start().await;
    let mut egress = process();
    let cases = [
        (Route::Nowhere, false, Some(POD)),
        (Route::Nowhere, true, None),
        (Route::Elsewhere, true, None),
        (Route::Here, true, Some(VIP)),
    ];
    for (route, is_guarded, expected) in cases {
        apply(&mut egress, &plan(route, is_guarded));
        assert_eq!(network.source_at(SERVER).as_deref(), expected, "{route:?} {is_guarded}");
    }

    // A second process neither takes nor removes the guard of a running one.
    Egress::remove_leftovers().unwrap();
    assert_eq!(process().apply(&plan(Route::Here, true)).errors.len(), 1);
    let no_programs = pause_programs();
    drop((egress, no_programs));
    assert_eq!(network.source_at(SERVER), None);
    assert!(run("nft", "list table inet vipcast-egress").contains("expires"));

    Egress::remove_leftovers().unwrap();
    assert_eq!(network.source_at(SERVER).as_deref(), Some(POD));
}
