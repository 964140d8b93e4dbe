//! Measures 200 and 2,000 Service addresses on one node in ARP mode, for vipcast and MetalLB's speaker.

use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::metrics::Measurements;
use super::{idle, millis};
use crate::cluster::Cluster;
use crate::lab::Net;
use crate::parts::arp::{self, Observer};
use crate::parts::metallb;
use crate::parts::service::SERVICES;
use crate::process::Process;
use crate::{clock, wait};

const SIZES: [u32; 2] = [200, 2000];
/// The observer's number on the data network.
const OBSERVER_HOST: u8 = 70;
/// Timeout for every wait.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Long enough for the repeated announcements after a takeover, and for a second node to start.
const SETTLE: Duration = Duration::from_secs(15);
/// All addresses are requested this many times, a second apart.
const SWEEPS: usize = 20;
const POOL: &str = "/apis/metallb.io/v1beta1/namespaces/metallb-system/ipaddresspools/lan";

const HEADER: &str = "\
| program | addresses | CPU, % | resident, KiB | ARP packets/s | addresses lost | moved | SIGKILL to first, ms | to last, ms |
|---|---|---|---|---|---|---|---|---|
";

#[derive(Clone, Copy, Debug)]
enum Program {
    Vipcast,
    Metallb,
}

pub(super) fn measure(cluster: &mut Cluster, _: &mut Measurements) -> Result<()> {
    let api = cluster.api(1)?;
    let host = cluster.site.host("neighbour", OBSERVER_HOST)?;
    let observer = Observer::start(&host, OBSERVER_HOST)?;
    metallb::prepare(cluster, crate::lan::vip())?;
    api.delete(&format!("{SERVICES}/web"))?;
    api.merge(POOL, &json!({"spec": {"addresses": [format!("{}/16", Net::Data.v4(0))]}}))?;

    let mut table = HEADER.to_owned();
    let mut created = 0;
    for size in SIZES {
        for number in created..size {
            let name = arp::service(&api, number)?.name;
            // MetalLB's controller would write the status.
            let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": arp::address(number)}]}}});
            api.merge(&format!("{SERVICES}/{name}/status"), &status)?;
        }
        created = size;

        let addresses: Vec<Ipv4Addr> = (0..size).map(arp::address).collect();
        for program in [Program::Vipcast, Program::Metallb] {
            let row =
                measure_row(cluster, &observer, program, &addresses).with_context(|| format!("{program:?}, {size}"))?;
            println!("  {row}");
            let _ = writeln!(table, "{row}");
        }
    }
    println!("\n{table}");
    Ok(())
}

fn measure_row(cluster: &mut Cluster, observer: &Observer, program: Program, addresses: &[Ipv4Addr]) -> Result<String> {
    let first = start(cluster, program, 1)?;
    observer.wait_announced(1, addresses, TIMEOUT)?;
    sleep(SETTLE);
    // Both programs write one object per Service after they start.
    wait::until("the API servers to be idle", TIMEOUT, || {
        let before = idle::RequestCounts::now(cluster)?;
        sleep(Duration::from_secs(2));
        let rate = before.per_second(cluster)?;
        ensure!(rate < 15.0, "{rate:.1} requests per second");
        Ok(())
    })?;

    let (rate, cpu) = observer.rate_during(|| idle::watch(&[&first]))?;
    let cpu: f64 = cpu.into_iter().sum();
    let memory = first.resident_kib()?;

    let mut lost = 0;
    for _ in 0..SWEEPS {
        let answered = observer.sweep(addresses)?.remove(&1).unwrap_or_default();
        lost = lost.max(addresses.len() - answered.len());
        sleep(Duration::from_secs(1));
    }

    // MetalLB moves half of the addresses to a node that joins.
    let second = start(cluster, program, 2)?;
    sleep(SETTLE * 2);
    let moved = Vec::from_iter(observer.sweep(addresses)?.remove(&1).unwrap_or_default());
    let killed = clock::now();
    first.kill();
    let (begin, end) = observer.wait_announced(2, &moved, TIMEOUT)?;
    observer.wait_owner(2, addresses, TIMEOUT)?;

    second.term()?;
    second.wait_exit(TIMEOUT)?;
    // The addresses may stay for their remaining lifetime.
    sleep(Duration::from_secs(5));
    observer.received()?;

    let size = addresses.len();
    let moved = moved.len();
    let begin = millis(killed, begin);
    let end = millis(killed, end);
    Ok(format!("| {program:?} | {size} | {cpu:.2} | {memory} | {rate:.1} | {lost} | {moved} | {begin:.0} | {end:.0} |"))
}

fn start(cluster: &mut Cluster, program: Program, number: u8) -> Result<Rc<Process>> {
    match program {
        Program::Vipcast => {
            let spec = cluster.spec(number, &[])?.without("bgp").without("address").without("controlplane");
            let spec = spec.switch("arp").switch("services").flag("interface", Net::Data.device());
            cluster.site.vipcast(number, &spec)
        }
        Program::Metallb => {
            let speaker = metallb::start(cluster, number, crate::lan::vip())?;
            // The speaker answers ARP by itself, and vipcast is measured with the kernel's defaults.
            let node = cluster.site.node(number)?;
            node.sysctl(&["net.ipv4.conf.all.arp_ignore=0", "net.ipv4.conf.all.arp_announce=0"])?;
            Ok(Rc::new(speaker))
        }
    }
}
