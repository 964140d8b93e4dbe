//! Measures how the cost of Services grows with the number of Services and of nodes.

mod arp;
mod bgp;
mod fleet;
mod nodes;

use std::fmt;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::idle::Meter;
use crate::clock;
use crate::cluster::Cluster;
use crate::parts::apiserver::ApiServer;
use crate::parts::kubevip::{self, Environment};
use crate::paths;
use crate::process::Process;
use crate::site::{Site, check_tools};

/// How long a program may take to announce all addresses and finish its API requests.
const START_LIMIT: Duration = Duration::from_secs(60);
/// A streaming list needs a later etcd than Debian's. With that feature on, kube-vip's watches deliver nothing.
const API_FLAGS: [&str; 1] = ["--feature-gates=WatchList=false"];

type Part = (&'static str, fn(&mut Cluster, &Options) -> Result<()>);
const PARTS: [Part; 5] = [
    ("local", nodes::local),
    ("nodes", nodes::nodes),
    ("ecmp", nodes::ecmp),
    ("arp", arp::measure),
    ("bgp", bgp::measure),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Program {
    Vipcast,
    KubeVip,
    Metallb,
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Vipcast => "vipcast",
            Self::KubeVip => "kube-vip",
            Self::Metallb => "MetalLB",
        })
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    parts: Vec<String>,
    /// In ascending order. They replace the default sizes of each part.
    sizes: Vec<u32>,
    /// The programs to compare with. `None` stands for all.
    peers: Option<Vec<Program>>,
}

impl Options {
    fn parse(args: &[&str]) -> Result<Self> {
        let known = PARTS.map(|(name, _)| name);
        let mut options = Self::default();
        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            match arg {
                "--size" => options.add_size(args.next().unwrap_or_default())?,
                "--peer" => options.add_peer(args.next().unwrap_or_default())?,
                part if known.contains(&part) => options.parts.push(part.to_owned()),
                other => bail!("invalid argument {other:?}; expected --size, --peer or one of {known:?}"),
            }
        }
        options.sizes.sort_unstable();
        Ok(options)
    }

    fn add_size(&mut self, text: &str) -> Result<()> {
        let size = text.parse().ok().filter(|size| *size > 0);
        self.sizes.push(size.with_context(|| format!("invalid --size {text:?}; expected a positive number"))?);
        Ok(())
    }

    fn add_peer(&mut self, name: &str) -> Result<()> {
        let peers = self.peers.get_or_insert_default();
        match name {
            "kube-vip" => peers.push(Program::KubeVip),
            "metallb" => peers.push(Program::Metallb),
            "none" => {}
            other => bail!("invalid --peer {other:?}; expected kube-vip, metallb or none"),
        }
        Ok(())
    }

    fn sizes_or(&self, default: &[u32]) -> Vec<u32> {
        if self.sizes.is_empty() { default.to_vec() } else { self.sizes.clone() }
    }

    /// vipcast, and then its peers.
    fn programs(&self) -> Vec<Program> {
        let peers = self.peers.as_deref().unwrap_or(&[Program::Metallb, Program::KubeVip]);
        [&[Program::Vipcast], peers].concat()
    }
}

/// Runs `bench scale [PART].. [--size N].. [--peer NAME]..`, and prints one line per result.
///
/// # Errors
/// If the arguments are invalid or a measurement of vipcast fails.
pub fn run(args: &[&str]) -> Result<()> {
    let options = Options::parse(args)?;
    check_tools()?;
    println!("{}", super::description()?);

    for (name, measure) in PARTS {
        if options.parts.is_empty() || options.parts.iter().any(|part| part == name) {
            // A new cluster starts faster than thousands of Services can be deleted.
            let mut cluster = Cluster::start_with(Site::build()?, &API_FLAGS)?;
            measure(&mut cluster, &options).inspect_err(|_| cluster.site.lab.run.keep_logs())?;
        }
    }
    Ok(())
}

/// Prints the result of one program at one size. The failure of a peer is a result too.
fn print_row(cluster: &mut Cluster, program: Program, size: u32, result: Result<String>) -> Result<()> {
    match result {
        Ok(text) => println!("{program}, {size}: {text}"),
        Err(error) => {
            ensure!(program != Program::Vipcast, "{program}, {size}: {error:#}");
            cluster.site.lab.run.keep_logs();
            println!("{program}, {size}: {error:#}");
        }
    }
    Ok(())
}

/// Starts kube-vip for Services only. `environment` is that for the control plane.
fn start_kube_vip(cluster: &Cluster, number: u8, mut environment: Environment) -> Result<Process> {
    environment.retain(|(name, _)| !matches!(*name, "address" | "cp_enable"));
    environment.push(("svc_enable", "true".to_owned()));
    kubevip::start(cluster.site.node(number)?, &paths::cached("kube-vip")?, environment)
}

/// The CPU time of all API servers, without etcd.
struct ApiMeter<'a>(Vec<Meter<'a>>);

impl<'a> ApiMeter<'a> {
    fn new(servers: &'a [ApiServer]) -> Result<Self> {
        let meters = servers.iter().map(|server| Meter::new(server.process()?));
        Ok(Self(meters.collect::<Result<_>>()?))
    }

    fn total(&mut self) -> Result<Duration> {
        self.0.iter_mut().map(Meter::read).sum()
    }

    /// Waits until the servers are idle, and returns since when. Returns `None` if they are still busy at `deadline`.
    fn wait_idle(&mut self, deadline: Duration) -> Result<Option<Duration>> {
        const INTERVAL: Duration = Duration::from_secs(1);
        /// About three times their own load.
        const IDLE_CPU: Duration = Duration::from_millis(150);

        loop {
            let from = clock::now();
            let before = self.total()?;
            sleep(INTERVAL);
            if self.total()?.saturating_sub(before) < IDLE_CPU {
                return Ok(Some(from));
            }
            if clock::now() >= deadline {
                return Ok(None);
            }
        }
    }
}

/// When the API servers came to rest, as returned by [`ApiMeter::wait_idle`].
fn describe_rest(started: Duration, idle_at: Option<Duration>) -> String {
    match idle_at {
        Some(at) => format!("API at rest after {:.1} s", at.saturating_sub(started).as_secs_f64()),
        None => format!("API still busy after {} s", START_LIMIT.as_secs()),
    }
}

pub(super) fn resident_megabytes(process: &Process) -> Result<f64> {
    Ok(f64::from(u32::try_from(process.resident_kib()?)?) * 1.024 / 1000.0)
}
