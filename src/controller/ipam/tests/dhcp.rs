//! Which node keeps a Service's DHCP lease, what it asks for, and when it gives the address up.

use std::net::Ipv4Addr;
use std::time::Duration;

use dhcproto::v4::{DhcpOption, Message, MessageType, Opcode, OptionCode};
use dhcproto::{Decodable as _, Encodable as _};
use tokio::net::UdpSocket;

use super::*;
use crate::ipam::DhcpLeaser;
use vipcast_base::annotations::{
    ADDRESSES, DHCP_HOSTNAME, INTERFACE, LEASED_IPV4, LEASED_IPV6, MAC_ADDRESS, REQUESTED_IP,
};
use vipcast_base::time::Instant;
use vipcast_host::namespace::{Neighbor, isolate};

/// What the server offers unless the client asks for another address.
const OFFERED: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 100);

/// Starts the leaser with the Service `web`, which requests DHCP.
fn start(interface: &str, mut annotations: Value) -> Node {
    let (node, writer) = Node::new(Pool::default());
    annotations[ADDRESSES] = json!("0.0.0.0");
    node.api.create("web", 1, &annotations);
    node.sync();
    tokio::spawn(DhcpLeaser { nodes: Nodes::Holder(lease()), interface: interface.into(), writer }.run());
    node
}

impl Node {
    /// The number of running DHCP clients, once the leaser has seen all changes. Each can record Events.
    async fn clients(&self) -> usize {
        // The leaser runs in this thread, and does not wait for anything before it starts or aborts a task.
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        self.notices.sender_strong_count() - 1
    }
}

#[tokio::test]
async fn only_the_holder_runs_a_client_and_only_one_for_each_service() {
    let node = start("missing0", json!({}));
    assert_eq!(node.clients().await, 0);
    let preference = Preference::default();
    let grant = Grant::Advertise { until: Until::Forever, term: Some(1), tenure: Tenure::Settled, preference };
    node.facts.update(|facts| facts.grants = [(Nodes::Holder(ObjectName::new("a", "other")), grant)].into());
    assert_eq!(node.clients().await, 0);
    // A Service that is not listed yet would count as deleted.
    node.desired.update(|desired| desired.is_incomplete = true);
    node.lead(1, Tenure::Settled);
    assert_eq!(node.clients().await, 0);
    node.sync();
    assert_eq!(node.clients().await, 1);

    node.api.edit("web", |web| web["metadata"]["annotations"][DHCP_HOSTNAME] = json!("other"));
    node.sync();
    assert_eq!(node.clients().await, 1);

    node.api.create("mail", 2, &json!({ADDRESSES: "0.0.0.0"}));
    node.sync();
    assert_eq!(node.clients().await, 2);

    // The next holder continues the lease, so it is not released.
    set_grant(&node.facts, FOLLOWER);
    assert_eq!(node.clients().await, 0);
    node.lead(2, Tenure::Settled);
    assert_eq!(node.clients().await, 2);
}

#[tokio::test]
async fn an_address_outlasts_a_local_error_and_ends_with_its_request_although_others_remain() {
    let (mut node, writer) = Node::new(Pool::default());
    node.api.create("web", 1, &json!({ADDRESSES: "0.0.0.0,::", LEASED_IPV4: "10.0.0.7", LEASED_IPV6: "fd00::7"}));
    node.api.edit("web", |web| {
        web["spec"]["ipFamilies"] = json!(["IPv4", "IPv6"]);
        web["spec"]["ipFamilyPolicy"] = json!("RequireDualStack");
    });
    node.sync();
    tokio::spawn(DhcpLeaser { nodes: Nodes::Holder(lease()), interface: "missing0".into(), writer }.run());
    node.lead(1, Tenure::Settled);
    for _ in 0..2 {
        node.notice("NoAddress").await;
    }
    assert_eq!(node.api.annotation("web", LEASED_IPV6).as_deref(), Some("fd00::7"));

    // Neither the other family nor another Service takes the place of the lease.
    node.api.edit("web", |web| web["metadata"]["annotations"][ADDRESSES] = json!("0.0.0.0"));
    node.api.create("mail", 2, &json!({ADDRESSES: "::"}));
    node.api.edit("mail", |mail| mail["spec"]["ipFamilies"] = json!(["IPv6"]));
    node.sync();
    node.api.wait_annotation("web", LEASED_IPV6, false).await;
    assert_eq!(node.api.annotation("web", LEASED_IPV4).as_deref(), Some("10.0.0.7"));

    for name in ["web", "mail"] {
        node.api.edit(name, |service| service["metadata"]["annotations"][ADDRESSES] = json!("10.0.0.5"));
    }
    node.sync();
    node.api.wait_annotation("web", LEASED_IPV4, false).await;

    // A new request cancels the release.
    node.api.edit("web", |web| web["metadata"]["annotations"][ADDRESSES] = json!("0.0.0.0"));
    node.sync();
    while node.notices.try_recv().is_ok() {}
    node.notice("NoAddress").await;
}

/// A DHCP server at the other end of eth0.
struct Server {
    received: publish::Receiver<Vec<(Instant, Message)>>,
    refuses: publish::Sender<bool>,
}

impl Server {
    async fn start(lease_seconds: u32) -> Self {
        isolate();
        let host = Neighbor::new();
        host.cable("eth0").await;
        host.ip("address add 10.0.0.254/24 dev eth0");
        host.ip("route add default dev eth0");
        let socket = host.enter(|| std::net::UdpSocket::bind("0.0.0.0:67")).unwrap();
        socket.set_broadcast(true).unwrap();
        socket.set_nonblocking(true).unwrap();
        let socket = UdpSocket::from_std(socket).unwrap();

        let (log, received) = publish::channel(Vec::new());
        let (refuses, is_refusing) = publish::channel(false);
        tokio::spawn(async move {
            let mut bytes = [0; 1500];
            while let Ok(length) = socket.recv(&mut bytes).await {
                let request = Message::from_bytes(&bytes[..length]).unwrap();
                log.update(|log| log.push((now(), request.clone())));
                if let Some(reply) = reply(&request, *is_refusing.get(), lease_seconds) {
                    socket.send_to(&reply.to_vec().unwrap(), (Ipv4Addr::BROADCAST, 68)).await.unwrap();
                }
            }
        });
        Self { received, refuses }
    }

    /// Waits for the first message of this type.
    async fn first(&mut self, kind: MessageType) -> (Instant, Message) {
        let is_kind = |(_, message): &&(Instant, Message)| message.opts().has_msg_type(kind);
        let waiting = self.received.wait_for(|log| log.iter().any(|entry| is_kind(&entry)));
        // A release comes only after a delay.
        let log = tokio::time::timeout(Duration::from_secs(40), waiting).await.expect("no such message").unwrap();
        log.iter().find(is_kind).unwrap().clone()
    }
}

fn reply(request: &Message, is_refusing: bool, lease_seconds: u32) -> Option<Message> {
    let kind = match request.opts().msg_type()? {
        MessageType::Discover => MessageType::Offer,
        MessageType::Request if is_refusing => MessageType::Nak,
        MessageType::Request => MessageType::Ack,
        _ => return None,
    };
    let address = match request.opts().get(OptionCode::RequestedIpAddress) {
        Some(DhcpOption::RequestedIpAddress(address)) => *address,
        _ if request.ciaddr().is_unspecified() => OFFERED,
        _ => request.ciaddr(),
    };
    let mut reply = Message::default();
    reply.set_opcode(Opcode::BootReply).set_xid(request.xid()).set_chaddr(request.chaddr()).set_yiaddr(address);
    reply.opts_mut().insert(DhcpOption::MessageType(kind));
    reply.opts_mut().insert(DhcpOption::ServerIdentifier(Ipv4Addr::new(10, 0, 0, 254)));
    reply.opts_mut().insert(DhcpOption::AddressLeaseTime(lease_seconds));
    Some(reply)
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_lease_is_recorded_despite_failed_writes_and_released_after_the_nodes_have_unbound_it() {
    let mut server = Server::start(3600).await;
    let mut node = start("eth0", json!({REQUESTED_IP: "10.0.0.77", MAC_ADDRESS: "02:00:00:00:00:77"}));
    let mut conflicts = 0..2;
    node.api.set_faults(move |request, _| match request {
        Request::Write(_) if conflicts.next().is_some() => Response::Failure(409),
        _ => Response::Normal,
    });
    node.lead(1, Tenure::Settled);
    assert_eq!(node.notice("AddressAssigned").await, "Assigned 10.0.0.77 from DHCP");
    assert_eq!(node.api.annotation("web", LEASED_IPV4).as_deref(), Some("10.0.0.77"));
    assert_eq!(server.first(MessageType::Request).await.1.chaddr(), [2, 0, 0, 0, 0, 0x77]);

    // Another Service does not restart this client, which would ask for its address again.
    let received = server.received.clone();
    let attempts = || {
        let log = received.get();
        let is_attempt = |message: &Message| message.chaddr()[5] == 0x77 && message.ciaddr().is_unspecified();
        log.iter().filter(|(_, message)| is_attempt(message)).count()
    };
    let before = attempts();
    node.api.create("mail", 2, &json!({ADDRESSES: "0.0.0.0", MAC_ADDRESS: "02:00:00:00:00:78"}));
    node.sync();
    node.api.wait_annotation("mail", LEASED_IPV4, true).await;
    assert_eq!(attempts(), before);

    let edited_at = now();
    node.api.edit("web", |web| web["metadata"]["annotations"][ADDRESSES] = json!("10.0.0.5"));
    node.sync();
    node.api.wait_annotation("web", LEASED_IPV4, false).await;
    let (released_at, release) = server.first(MessageType::Release).await;
    assert_eq!(release.ciaddr().to_string(), "10.0.0.77");
    assert!(released_at >= edited_at + Duration::from_secs(10), "released after {:?}", released_at - edited_at);
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_address_that_the_server_refuses_is_taken_from_the_service() {
    let server = Server::start(4).await;
    let mut node = start("eth0", json!({}));
    node.lead(1, Tenure::Settled);
    assert_eq!(node.api.wait_annotation("web", LEASED_IPV4, true).await, Some(OFFERED.to_string()));
    server.refuses.send(true);
    let text = node.notice("NoAddress").await;
    assert!(text.contains("refused the request"), "{text}");
    assert_eq!(node.api.annotation("web", LEASED_IPV4), None);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_client_has_the_interface_and_the_hostname_of_its_service_and_an_identity_from_its_uid() {
    let mut server = Server::start(3600).await;
    let node = start("missing0", json!({INTERFACE: "eth0", DHCP_HOSTNAME: "shop"}));
    node.lead(1, Tenure::Settled);
    let (_, first) = server.first(MessageType::Discover).await;
    assert_eq!(first.opts().get(OptionCode::Hostname), Some(&DhcpOption::Hostname("shop".to_owned())));

    node.api.edit("web", |web| web["metadata"]["uid"] = json!("another"));
    node.sync();
    let is_new = |(_, message): &(Instant, Message)| message.chaddr() != first.chaddr();
    expect("another client", server.received.wait_for(|log| log.iter().any(is_new))).await.unwrap();
}
