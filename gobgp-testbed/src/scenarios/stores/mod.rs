//! Elections without Kubernetes, in etcd or among the members.

mod bgp;
mod members;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "43-members",
        description: "member election with load balancers: the preferred node leads; no dual ownership after stop, \
             kill, partition or quorum loss",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(members::faults::three_members),
    },
    Scenario {
        name: "43-members-manifest",
        description: "member election from `sample config`, `sample manifest` and `manifest pod`: the preferred node \
             leads and fails over",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(members::generated::generated_manifests),
    },
    Scenario {
        name: "43-members-alone",
        description: "the member with startAsLeader serves alone once the other hosts refuse and the VIP is free, and \
             keeps its connections while the others join",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(members::first_member::serves_alone),
    },
    Scenario {
        name: "43-members-five",
        description: "five members by host name over IPv6: an unknown host is refused; two failures are tolerated, \
             three are not",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(members::membership::five_members),
    },
    Scenario {
        name: "43-members-replaced",
        description: "the VIP stays up through the documented member replacement with two rolling restarts",
        tags: Tags::full().one_per_cpu(),
        run: Run::Site(members::membership::member_replacement),
    },
    Scenario {
        name: "43-etcd",
        description: "election in etcd with client certificates: handover, failover, quorum loss and recovery",
        tags: Tags::gate(),
        run: Run::Site(bgp::etcd_election_bgp),
    },
    Scenario {
        name: "43-members-bgp",
        description: "member election on three nodes: an unhealthy or drained leader hands over",
        tags: Tags::quick().one_per_cpu(),
        run: Run::Site(bgp::member_election_bgp),
    },
];
