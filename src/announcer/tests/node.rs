//! The announcer with its real backends, in a network namespace that is cabled to a switch.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use crate::Announcer;
use crate::backends::{self, Backends};
use crate::bgp::speaker;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::{Claim, Facts, Grant, Nodes, ObjectName, Owner, Preference, Tenure, Vip, by_address};
use vipcast_host::namespace::{Neighbor, TIMEOUT, expect, ip, is_up, isolate, until};
use vipcast_host::net::lan::{ClaimKind, ObservedClaim};
use vipcast_host::net::{Lan, LinkWatch, Links, Mac, removals};
use vipcast_protocols::bgp::{HostAddresses, RouteSet, Speaker, SpeakerHandle};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::testing::config;

/// The control plane's address.
pub(crate) const VIP: &str = "10.0.0.40";
/// The MAC addresses of the node's eth0 and eth1.
pub(crate) const ETH0: Mac = Mac([2, 0, 0, 0, 0, 0x10]);
pub(crate) const ETH1: Mac = Mac([2, 0, 0, 0, 0, 0x11]);
pub(crate) const HOUR: Duration = Duration::from_secs(3600);

pub(crate) async fn current_links() -> Links {
    Links::clone(&LinkWatch::new().await.unwrap().1.get())
}

pub(crate) fn vip(address: &str) -> Vip {
    Vip::new(address.parse().unwrap())
}

pub(crate) fn service(address: &str) -> Claim {
    Claim { owner: Owner::Service(ObjectName::new("a", address)), ..Claim::new(vip(address), Nodes::Healthy) }
}

pub(crate) fn grant(tenure: Tenure, lasting: Duration) -> Grant {
    Grant::Advertise { until: Until::At(now() + lasting), term: Some(7), tenure, preference: Preference::default() }
}

/// This node leads for an hour, and serves these Services.
pub(crate) fn serving(claims: impl IntoIterator<Item = Claim>) -> Facts {
    let grants = [(Nodes::Healthy, grant(Tenure::Settled, HOUR))].into();
    Facts { services: by_address(claims), grants, ..Facts::default() }
}

/// A switch that is also a host on the LAN, with the addresses 10.0.0.254 and fe80::fe.
pub(crate) struct Switch {
    pub(crate) host: Neighbor,
    pub(crate) lan: Lan,
}

impl Switch {
    /// Isolates this thread, and connects its eth0 and eth1.
    pub(crate) async fn start() -> Self {
        const INDEX: u32 = 100;
        const MAC: Mac = Mac([2, 0, 0, 0, 0, 0xfe]);
        isolate();
        let host = Neighbor::new();
        host.ip(&format!("link add br0 index {INDEX} address {MAC} up type bridge mcast_snooping 0"));
        host.ip("address add 10.0.0.254/16 dev br0");
        host.ip("address add fe80::fe/64 dev br0 nodad");
        let lan = host.enter(|| Lan::on_link(INDEX, MAC)).unwrap();
        lan.listen_between(Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST).unwrap();

        let switch = Self { host, lan };
        switch.connect("eth0", ETH0).await;
        switch.connect("eth1", ETH1).await;
        ip("address add 10.0.0.1/16 dev eth0");
        ip("address add fd00::1/64 dev eth0 nodad");
        switch
    }

    pub(crate) async fn connect(&self, name: &str, mac: Mac) {
        self.host.cable(name).await;
        ip(&format!("link set {name} address {mac}"));
        self.host.ip(&format!("link set {name} master br0"));
        until("the switch to forward", || self.host.enter(|| is_up("br0"))).await;
    }

    /// Reads claims until `is_last` says so.
    pub(crate) async fn listen(&self, what: &str, mut is_last: impl FnMut(ObservedClaim) -> bool) {
        expect(what, async { while !self.lan.receive_claims().await.unwrap().into_iter().any(&mut is_last) {} }).await;
    }

    /// Waits until each address has been announced from this MAC address.
    pub(crate) async fn expect_announced(&self, addresses: &[&str], mac: Mac) {
        let mut missing: BTreeSet<IpAddr> = addresses.iter().map(|address| vip(address).address()).collect();
        self.listen(&format!("announcements of {addresses:?} from {mac}"), |seen| {
            if seen.mac == mac && seen.claim == ClaimKind::Announced {
                missing.remove(&seen.address);
            }
            missing.is_empty()
        })
        .await;
    }

    /// Asks for the addresses in order, and returns those that are answered. The last one must be.
    pub(crate) async fn answered(&self, addresses: &[&str]) -> BTreeSet<String> {
        for address in addresses {
            self.lan.probe(vip(address).address()).unwrap();
        }
        let last = addresses.last().unwrap();
        let mut answered = BTreeSet::new();
        self.listen(&format!("an answer for {last}"), |seen| {
            if seen.claim == ClaimKind::Answered {
                answered.insert(seen.address.to_string());
            }
            answered.contains(*last)
        })
        .await;
        answered
    }
}

/// A running announcer. Its BGP speaker does not run.
pub(crate) struct Node {
    pub(crate) facts: publish::Sender<Facts>,
    pub(crate) state: publish::Receiver<AnnouncerState>,
    pub(crate) routes: publish::Receiver<RouteSet>,
    pub(crate) host_addresses: publish::Receiver<HostAddresses>,
    /// The end of the shared lifetime, as running kernel jobs see it.
    pub(crate) shared_deadline: publish::Receiver<Option<Instant>>,
    _speaker: (Speaker, SpeakerHandle),
    _tasks: Tasks,
}

impl Node {
    /// Starts in BGP mode on eth0, unless the flags say otherwise.
    pub(crate) async fn start(flags: &[(&str, &str)], first: Facts) -> Self {
        let config = config(&[&[("interface", "eth0"), ("address", VIP)], flags].concat(), &[]);
        let mut tasks = Tasks::default();
        let (facts, facts_rx) = publish::channel(first);
        let addresses = backends::addresses(&config).await.unwrap();
        let (speaker, handle) = Speaker::new(speaker::settings(&config, Ipv4Addr::LOCALHOST)).unwrap();
        let (links, host_addresses) = speaker::watch_links(&mut tasks).await;
        let Backends { backend, routes, .. } =
            backends::all(&mut tasks, &config, &addresses, &handle, links, facts_rx.clone()).unwrap();
        let shared_deadline = addresses.shared_deadline().subscribe();
        let policy = backends::bind_policy(&config);
        let (announcer, state) =
            Announcer::new(addresses, BTreeSet::new(), policy, facts_rx, backend, removals().unwrap());
        tasks.spawn("announcer", announcer.run());
        Self { facts, state, routes, host_addresses, shared_deadline, _speaker: (speaker, handle), _tasks: tasks }
    }

    /// Starts in ARP mode, with a lease of ten minutes.
    pub(crate) async fn by_arp(flags: &[(&str, &str)], first: Facts) -> Self {
        let lease = [("leaseDuration", "600"), ("leaseRenewDuration", "300"), ("leaseRetry", "60")];
        let mode = [("bgp", "false"), ("arp", "true"), ("leaderElection", "true")];
        Self::start(&[&mode, &lease, flags].concat(), first).await
    }

    pub(crate) fn set_grant(&self, grant: Grant) {
        self.facts.update(|facts| facts.grants = [(Nodes::Healthy, grant)].into());
    }

    pub(crate) async fn wait(&mut self, is_reached: impl FnMut(&AnnouncerState) -> bool) {
        let result = tokio::time::timeout(TIMEOUT, self.state.wait_for(is_reached)).await;
        assert!(result.is_ok_and(|state| state.is_ok()), "still {:?}", self.state.get());
    }

    /// Waits until the warning about this address contains the text.
    pub(crate) async fn wait_warning(&mut self, address: &str, text: &str) {
        let vip = vip(address);
        self.wait(|state| state.backend.warnings.get(&vip).is_some_and(|warning| warning.to_string().contains(text)))
            .await;
    }

    /// Waits until this address is announced to exactly these recipients.
    pub(crate) async fn wait_recipients(&mut self, address: &str, names: &[&str]) {
        let vip = vip(address);
        self.wait(|state| {
            let recipients = state.backend.recipients.get(&vip).into_iter().flatten();
            recipients.map(|recipient| recipient.name.as_str()).eq(names.iter().copied())
        })
        .await;
    }
}

/// The seconds after which the kernel removes an address. `None` if it is not bound, or does not expire.
pub(crate) fn lifetime(address: &str) -> Option<u64> {
    let listing = ip(&format!("address show to {address}"));
    listing.split("valid_lft ").nth(1)?.split("sec").next()?.parse().ok()
}

pub(crate) fn is_bound(address: &str) -> bool {
    !ip(&format!("address show to {address}")).is_empty()
}
