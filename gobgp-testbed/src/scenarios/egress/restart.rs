//! The open connections of a forwarded pod during a rolling restart in ARP mode, where the owner binds the address.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::fixture::{FIRST_POD, REMOTE_NODE};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::node_numbers;
use crate::parts::egress::{ALL_NODES, AnnounceMode, EGRESS, EgressFixture, server, wait_sources};
use crate::parts::pods::set_ready_endpoints;
use crate::parts::source_server::PORT;
use crate::support::services::observe::{owners, wait_host};
use crate::wait::{self, TIMEOUT};

/// How much earlier the server sends than the pod.
const HEAD_START: Duration = Duration::from_millis(100);

pub(super) fn keeps_connections(cluster: &mut Cluster) -> Result<()> {
    let fixture = EgressFixture::start(cluster, AnnounceMode::Arp)?;
    let pod = fixture.network.pod(cluster, REMOTE_NODE, FIRST_POD)?;
    let web =
        fixture.service(cluster, &[(EGRESS, "true"), (ALL_NODES, "true"), ("vipcast.io/preferred-nodes", "n1,n2")])?;
    set_ready_endpoints(&web, PORT, &[&pod])?;
    let mut vipcasts = Vec::new();
    for number in node_numbers() {
        vipcasts.push(fixture.vipcast(cluster, number)?);
        wait_host(&web, 1)?;
    }
    wait_sources(&pod, fixture.vips)?;

    let mut connections = Vec::new();
    for address in server() {
        connections.push(Connection::open(&pod.host, &cluster.site.lab.client, address)?);
    }
    for (number, vipcast) in node_numbers().zip(vipcasts) {
        vipcast.terminate(TIMEOUT)?;
        // A process that returned at once could keep its addresses.
        for vip in fixture.vips {
            wait::until(&format!("{vip} to be on another node than n{number}"), TIMEOUT, || {
                let nodes = owners(cluster, vip)?;
                ensure!(nodes.len() == 1 && nodes != [number], "it is bound on {nodes:?}");
                Ok(())
            })?;
        }
        if number != REMOTE_NODE {
            wait_sources(&pod, fixture.vips)?;
            connections.iter_mut().try_for_each(Connection::exchange).context(format!("while n{number} is away"))?;
        }
        fixture.vipcast(cluster, number)?;
        wait_sources(&pod, fixture.vips)?;
        connections.iter_mut().try_for_each(Connection::exchange).context(format!("after n{number} has returned"))?;
    }
    Ok(())
}

/// Both ends of a TCP connection.
struct Connection {
    pod: TcpStream,
    server: TcpStream,
}

impl Connection {
    fn open(from: &Host, to: &Host, address: IpAddr) -> Result<Self> {
        let listener = to.in_namespace(|| Ok(TcpListener::bind((address, 0))?))?;
        let target = listener.local_addr()?;
        let pod = from.in_namespace(|| Ok(TcpStream::connect_timeout(&target, TIMEOUT)?))?;
        let (server, _) = listener.accept()?;
        pod.set_read_timeout(Some(TIMEOUT))?;
        server.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { pod, server })
    }

    /// The server sends first, so its segment reaches a new owner before that node knows the connection.
    fn exchange(&mut self) -> Result<()> {
        self.server.write_all(&[0])?;
        sleep(HEAD_START);
        self.pod.write_all(&[0])?;
        self.server.read_exact(&mut [0])?;
        self.pod.read_exact(&mut [0])?;
        Ok(())
    }
}
