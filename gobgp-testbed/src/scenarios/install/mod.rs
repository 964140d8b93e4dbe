//! Manifests, the chart, packages, the image and the installation guides.

mod bootstrap;
mod image;
mod k3s;
mod manifests;
mod readme;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "14-readme",
        description: "the API server accepts the README and k3s manifests, and the BGP example works with GoBGP, BIRD \
             and FRR, and prints the README's sample",
        tags: Tags::gate(),
        run: Run::Cluster(readme::static_pod),
    },
    Scenario {
        name: "14-lan",
        description: "the static pod of docs/install/lan.md prints that guide's sample on three nodes",
        tags: Tags::full(),
        run: Run::Cluster(readme::samples::one_lan),
    },
    Scenario {
        name: "14-operations",
        description: "the commands of docs/operate/operations.md print its samples: routes, the status during a router's \
             maintenance, a report, validation in CI and past failovers",
        tags: Tags::full(),
        run: Run::Cluster(readme::operations::run),
    },
    Scenario {
        name: "55-posted",
        description: "all golden manifests pass a strict server-side dry run, also over the DaemonSets of two kube-vip \
             versions",
        tags: Tags::gate(),
        run: Run::Cluster(manifests::validation::validate),
    },
    Scenario {
        name: "55-packages",
        description: "the kustomize base and Helm chart agree and pass a strict server-side dry run; the chart follows \
             its values and can be a subchart",
        tags: Tags::full(),
        run: Run::Cluster(manifests::validation::packages),
    },
    Scenario {
        name: "55-printed",
        description: "the generated static pod runs with its capabilities, probes and documented secret files",
        tags: Tags::gate(),
        run: Run::Cluster(manifests::generated::bgp_mode),
    },
    Scenario {
        name: "55-arp",
        description: "kube-vip's documented --arp command generates a pod that serves the VIP with only its listed \
             capabilities",
        tags: Tags::gate(),
        run: Run::Cluster(manifests::generated::arp_mode),
    },
    Scenario {
        name: "55-rights",
        description: "the permissions from `manifest rbac` are sufficient, and removing any one is reported",
        tags: Tags::full(),
        run: Run::Cluster(manifests::rbac::permissions),
    },
    Scenario {
        name: "56-before-the-api",
        description: "a static pod waits for its API server and a usable kubeconfig (missing, a directory, empty), \
             then advertises",
        tags: Tags::full(),
        run: Run::Cluster(bootstrap::startup::starts_before_api),
    },
    Scenario {
        name: "56-rights-come-late",
        description: "newer kubeadm: vipcast retries the denied lease until the role binding exists",
        tags: Tags::full(),
        run: Run::Cluster(bootstrap::rbac::granted_late),
    },
    Scenario {
        name: "56-rights-through-the-vip",
        description: "kubeadm 1.29 to 1.33 creates the role binding through the VIP, which is bound locally but not \
             advertised until then",
        tags: Tags::full(),
        run: Run::Cluster(bootstrap::rbac::granted_through_vip),
    },
    Scenario {
        name: "56-in-the-lan",
        description: "kubeadm bootstrap with --arp: the first node owns the VIP before a lease can be written, and \
             keeps it",
        tags: Tags::full(),
        run: Run::Cluster(bootstrap::rbac::arp_mode),
    },
    Scenario {
        name: "56-super-admin",
        description: "super-admin.conf is used until admin.conf may write leases",
        tags: Tags::full(),
        run: Run::Cluster(bootstrap::rbac::super_admin),
    },
    Scenario {
        name: "56-name-and-port",
        description: "a named control-plane endpoint on ports 8443 and 443; omitting --port logs a hint",
        tags: Tags::full(),
        run: Run::Cluster(bootstrap::custom_paths::name_and_port),
    },
    Scenario {
        name: "56-kubeadm",
        description: "docs/install/lan.md on three kubeadm nodes, two of which join with the static pod of \
             the Cluster API example, followed by a power loss, a drain and a fail-back",
        // `kubeadm join` does not retry every request that times out.
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::machines::as_documented),
    },
    Scenario {
        name: "56-kubeadm-members",
        description: "docs/install/without-kubernetes.md on three nodes: member election, then kubeadm init and join \
                      through the load balancer on port 8443",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::members::as_documented),
    },
    Scenario {
        name: "56-haproxy",
        description: "docs/install/without-kubernetes.md on three HAProxy hosts: the VIP leaves a host whose HAProxy \
                      dies, and does not return with it",
        tags: Tags::full(),
        run: Run::Site(bootstrap::haproxy::as_documented),
    },
    Scenario {
        name: "56-keepalived",
        description: "two members and a witness replace a keepalived pair, also after the way back; the witness stays \
             drained after a reboot, and takes the VIP only if no other member is healthy",
        tags: Tags::full(),
        run: Run::Site(bootstrap::keepalived::as_documented),
    },
    Scenario {
        name: "56-kubeadm-static-members",
        description: "kube-vip's procedure in kubeadm's guide: static pods from the image's `sample manifest`, kubeadm \
             init through the node with startAsLeader, and a join that leaves the VIP there",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::static_members::as_documented),
    },
    Scenario {
        name: "56-ordinary-cluster",
        description: "the README's commands on a kubeadm cluster with a worker, kube-proxy, CNI and a default-deny \
             firewall: both VIPs answer by ARP and by BGP, no Node address changes, and vipcast logs no warning; the \
             guides then move to Helm, upgrade and uninstall",
        tags: Tags::gate().exclusive(),
        run: Run::Site(bootstrap::ordinary::run),
    },
    Scenario {
        name: "56-examples",
        description: "the manual's examples for Services, pools, troubleshooting and rollouts work as written on a \
             dual-stack kubeadm cluster whose worker has a custom taint",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::examples::run),
    },
    Scenario {
        name: "56-first-checks",
        description: "`status --cluster` in a Services pod has the pool and no warning; `check` reads the stored password",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::first_checks::run),
    },
    Scenario {
        name: "56-maintenance",
        description: "the manual's move from ARP to BGP, drain and password change on a kubeadm cluster, also with the \
             chart; a drain names the address that it takes down, and a faulty change stops at the first pod",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::maintenance::run),
    },
    Scenario {
        name: "56-install",
        description: "`install` on two kubeadm nodes loses no ping: a migration from kube-vip, an upgrade, their \
             rollbacks, a typed password, a failed and a killed change, and a configuration file with three routers",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::changes::lifecycle::run),
    },
    Scenario {
        name: "56-changes",
        description: "`install` on two kubeadm nodes: another AS of the only router; a missing password stops it; a \
             second router and a new VIP lose no ping",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::changes::run),
    },
    Scenario {
        name: "56-slips",
        description: "slips with `install` lose no ping: a lost digit of the VIP, a new \
             router's filter, a rollback after an early stop, and a repeated command",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::changes::slips::run),
    },
    Scenario {
        name: "56-bgp-examples",
        description: "the manual's examples for a password with multihop and for Node annotations, with FRR and BIRD",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::bgp_examples::run),
    },
    Scenario {
        name: "56-routed",
        description: "docs/install/routed.md on a dual-stack kubeadm cluster: FRR, BIRD and a multihop router get both \
             families with TCP-MD5 and BFD, a client reaches the VIPs, and `status` and `routes` print the samples",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::routed::run),
    },
    Scenario {
        name: "56-packages",
        description: "the guides install, upgrade and uninstall the chart, the kustomize base and the Services \
             DaemonSet on a kubeadm cluster",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::packages::run),
    },
    Scenario {
        name: "56-script",
        description: "kube-vip's `docker run | tee` with a BGP password and the VERSION-kube-vip image, with and without \
             a terminal, followed by kubeadm init",
        tags: Tags::full().exclusive(),
        run: Run::Site(bootstrap::script::with_bgp_password),
    },
    Scenario {
        name: "56-join",
        description: "an added node stays passive until it joins, then becomes a candidate",
        tags: Tags::full(),
        run: Run::Cluster(bootstrap::startup::join),
    },
    Scenario {
        name: "56-k3s-rke2",
        description: "the k3s and RKE2 kubeconfigs are found at their default paths",
        tags: Tags::full(),
        run: Run::Cluster(bootstrap::custom_paths::k3s_and_rke2),
    },
    Scenario {
        name: "56-k3s-new",
        description: "imitated k3s: the guide and the README's Services on a new cluster; a restart without --node-ip, \
             and kube-proxy's health port on ::1",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(k3s::new_cluster::run),
    },
    Scenario {
        name: "56-k3s-servicelb",
        description: "imitated k3s that has run ServiceLB: Traefik gets an address from each kind of pool and can be \
             deleted, and no node's address is served",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(k3s::existing_cluster::run),
    },
    Scenario {
        name: "56-k3s-failover",
        description: "imitated k3s: with the timers of k3s.sh, a healthy leader keeps the VIP while etcd elects; a \
             rollout from the default timers loses nothing",
        tags: Tags::full().exclusive(),
        run: Run::Cluster(k3s::failover::run),
    },
    Scenario {
        name: "56-k3s-removal",
        description: "imitated k3s and RKE2 with BGP: a drain before a stop keeps port 9345 open, and a host can rejoin \
             after the guide's uninstallation",
        tags: Tags::full().one_per_cpu(),
        run: Run::Cluster(k3s::removal::run),
    },
    Scenario {
        name: "59-image-lifecycle",
        description: "empty root, insecure kubeconfig, HTTP check: vipcast leads, hands over and exits cleanly",
        tags: Tags::full(),
        run: Run::Cluster(image::lifecycle),
    },
    Scenario {
        name: "59-image-https",
        description: "empty root, HTTPS check without a CA: public CAs are trusted and the cluster CA is not",
        tags: Tags::full(),
        run: Run::Cluster(image::https),
    },
    Scenario {
        name: "59-image-name",
        description: "a health check whose host name resolves to the VIP is reported and never sent, even by the \
             leader",
        tags: Tags::full(),
        run: Run::Cluster(image::name_resolves_to_vip),
    },
];
