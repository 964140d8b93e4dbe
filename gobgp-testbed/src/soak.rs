//! The soak test: seeded random faults on a three-node ARP cluster, with a continuous ownership check.

mod judge;
mod plan;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::Net;
use crate::nodes::Nodes;
use crate::parts::responders::Responders;
use crate::parts::router::Kind;
use crate::parts::service::Service;
use crate::process::Process;
use crate::site::{Site, check_tools};
use crate::{clock, wait};
use judge::Impact;
use plan::{Action, Plan, Round};

/// The host numbers of the control-plane VIP and of three Services.
const ADDRESSES: [u8; 4] = [75, 76, 77, 78];
/// After the last fault is healed, every address must have one owner within this time.
const RECOVERY: Duration = Duration::from_secs(60);
/// How long the owners must stay the same before the next round.
const CALM: Duration = Duration::from_secs(2);
/// Shorter than the time after which a client's kernel replaces a stale ARP entry by itself.
const ANNOUNCED: Duration = Duration::from_secs(10);

/// Runs `soak MINUTES [--seed N]`.
///
/// # Errors
/// If the arguments are invalid, two nodes answer for one address for too long, or an address stays down.
pub fn run(arguments: &[&str]) -> Result<()> {
    let (minutes, seed) = match arguments {
        [minutes] => (minutes, clock::wall().as_secs()),
        [minutes, "--seed", seed] => (minutes, seed.parse().context("--seed takes a number")?),
        _ => bail!("soak takes MINUTES and an optional --seed N, got {arguments:?}"),
    };
    let minutes = minutes.parse::<u32>().ok().filter(|minutes| *minutes > 0);
    let duration = Duration::from_secs(60) * minutes.context("MINUTES must be a whole number of at least 1")?;
    let preserves = seed % 2 == 1;
    check_tools()?;
    println!("seed {seed}; vip_preserve_on_leadership_loss={preserves}");
    let mut cluster = Cluster::start(Site::build()?)?;
    let result = Soak::start(&mut cluster, preserves).and_then(|mut soak| {
        let result = soak.run(Plan::new(seed), duration);
        soak.print_summary();
        result
    });
    if result.is_err() {
        println!("{}process logs: {}", cluster.report(), cluster.site.lab.run.dir().display());
        cluster.site.lab.run.keep_logs();
    }
    result.with_context(|| format!("the soak test failed with seed {seed}"))?;
    println!("passed with seed {seed}");
    Ok(())
}

fn addresses() -> [Ipv4Addr; 4] {
    ADDRESSES.map(|number| Net::Data.v4(number))
}

struct Soak<'a> {
    cluster: &'a mut Cluster,
    nodes: Nodes,
    responders: Responders,
    client: Host,
    /// How often each kind of fault was injected.
    counts: BTreeMap<&'static str, usize>,
    impacts: Vec<Impact>,
}

impl<'a> Soak<'a> {
    fn start(cluster: &'a mut Cluster, preserves: bool) -> Result<Self> {
        // The nodes' gateway.
        cluster.site.router_host(Kind::Bird)?;
        let (api, [plane, services @ ..]) = (cluster.api(1)?, addresses());
        api.grant_events()?;
        for (address, number) in services.iter().zip(1..) {
            let service = Service::at(&api, &format!("web-{number}"), &address.to_string())?;
            service.set_endpoints("a", &[("n3", true, true)])?;
        }
        let mut nodes = Nodes::default();
        for number in 1..=3 {
            let spec = cluster.lan_spec(number, Net::Data.device())?.flag("address", plane);
            let spec = spec.switch("services").switch("servicesElection");
            nodes.start(&mut cluster.site, number, spec.env("vip_preserve_on_leadership_loss", preserves))?;
        }
        let responders = Responders::watch(&mut cluster.site, addresses().to_vec())?;
        let client = cluster.site.host("neighbour", 70)?;
        Ok(Self { cluster, nodes, responders, client, counts: BTreeMap::new(), impacts: Vec::new() })
    }

    fn run(&mut self, mut plan: Plan, duration: Duration) -> Result<()> {
        let mut owners = self.wait_served(clock::now())?;
        let start = clock::now();
        let mut from = start;
        while clock::since(start) < duration {
            let round = plan.next_round(&owners);
            println!("{:7.1} s  owners {owners:?}; {round}", clock::since(start).as_secs_f64());
            self.inject(&round)?;
            let healed = clock::now();
            let served = self.wait_served(healed);
            let to = clock::now();
            // Dual ownership is the more serious finding, so report it even if the cluster did not recover.
            let impact = judge::judge(&round, &self.responders.since(from)?, healed, &addresses())?;
            (owners, from) = (served?, to);
            println!("           {impact}");
            self.impacts.push(impact);
        }
        Ok(())
    }

    /// Injects the round's faults one after the other, then heals them all.
    fn inject(&mut self, round: &Round) -> Result<()> {
        for (action, duration) in &round.0 {
            *self.counts.entry(action.kind()).or_default() += 1;
            match *action {
                Action::Node(number, fault) => self.nodes.inject(&self.cluster.site, number, fault)?,
                Action::EtcdStall => self.cluster.etcd.freeze()?,
                Action::RollingRestart => self.restart_all(*duration)?,
            }
            sleep(*duration);
        }
        round.0.iter().try_for_each(|(action, _)| match *action {
            Action::Node(number, fault) => self.nodes.heal(&mut self.cluster.site, number, fault),
            Action::EtcdStall => self.cluster.etcd.thaw(),
            Action::RollingRestart => Ok(()),
        })
    }

    fn restart_all(&mut self, pause: Duration) -> Result<()> {
        (1..=3).try_for_each(|number| {
            self.nodes.vipcast(number)?.leave(RECOVERY)?;
            self.nodes.restart(&mut self.cluster.site, number)?;
            sleep(pause);
            Ok(())
        })
    }

    /// Waits until every address has had one owner for [`CALM`] and a client reaches it. Returns the owners.
    fn wait_served(&self, healed: Duration) -> Result<Vec<u8>> {
        let owners = wait::until("one owner for every address", RECOVERY, || {
            self.nodes.all().try_for_each(Process::alive)?;
            ensure!(clock::since(healed) > CALM, "the faults were healed just now");
            let samples = self.responders.since(clock::now().saturating_sub(CALM))?;
            addresses().iter().map(|address| judge::sole_owner(&samples, *address)).collect::<Result<Vec<u8>>>()
        })?;
        for address in addresses().map(|address| address.to_string()) {
            wait::until(&format!("a client to reach {address}"), ANNOUNCED, || {
                self.client.exec("ping", &["-c", "1", "-W", "1", &address])
            })?;
        }
        Ok(owners)
    }

    fn print_summary(&self) {
        let counts: Vec<String> = self.counts.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        println!("\n{} rounds passed; faults: {}", self.impacts.len(), counts.join(", "));
        println!("worst round: {}", self.impacts.iter().copied().fold(Impact::default(), Impact::worst));
    }
}
