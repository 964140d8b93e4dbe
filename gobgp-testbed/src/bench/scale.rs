//! Measures how the cost of Services grows with the number of Services and of nodes.

mod anycast;
mod api_load;
mod api_meter;
mod arp;
mod bgp;
mod fleet;
mod heap;
mod namespaces;
mod nodes;
mod scrape;
mod specs;
mod unrelated;

use std::fmt;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use crate::cluster::Cluster;
use crate::parts::kubevip::{self, Environment};
use crate::paths;
use crate::process::Process;
use crate::site::{Site, check_tools};

/// How long a program may take to announce all addresses and finish its API requests.
const START_LIMIT: Duration = Duration::from_secs(60);
/// Turns streaming lists off in the API servers. The feature needs a newer etcd than Debian's, and kube-vip's watches
/// would otherwise deliver nothing.
pub(super) const API_FLAGS: [&str; 1] = ["--feature-gates=WatchList=false"];

/// One part of `bench scale`.
struct Part {
    name: &'static str,
    measure: fn(&mut Cluster, &Options) -> Result<()>,
}

const PARTS: [Part; 14] = [
    Part { name: "local", measure: nodes::measure_local_services },
    Part { name: "burst", measure: nodes::measure_burst },
    Part { name: "nodes-arp", measure: nodes::measure_elected },
    Part { name: "nodes-anycast", measure: nodes::measure_anycast },
    Part { name: "nodes-imitated", measure: anycast::measure },
    Part { name: "ecmp", measure: nodes::measure_ecmp },
    Part { name: "arp", measure: arp::measure },
    Part { name: "bgp", measure: bgp::measure },
    Part { name: "keys", measure: unrelated::measure_keys },
    Part { name: "routes", measure: unrelated::measure_routes },
    Part { name: "pools", measure: unrelated::measure_pools },
    Part { name: "scrape", measure: scrape::measure },
    Part { name: "namespaces-arp", measure: namespaces::measure_arp },
    Part { name: "namespaces-anycast", measure: namespaces::measure_anycast },
];

/// vipcast, or a program that it is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Program {
    Vipcast,
    /// vipcast with `--metallbNamespace`.
    VipcastWithObjects,
    KubeVip,
    Metallb,
}

impl Program {
    const fn is_vipcast(self) -> bool {
        matches!(self, Self::Vipcast | Self::VipcastWithObjects)
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Vipcast => "vipcast",
            Self::VipcastWithObjects => "vipcast with MetalLB's objects",
            Self::KubeVip => "kube-vip",
            Self::Metallb => "MetalLB",
        })
    }
}

/// The arguments of `bench scale`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    /// The names of the parts to run. Without any, all run.
    parts: Vec<String>,
    /// The numbers of objects from `--size`, in ascending order. They replace the default sizes of each part.
    sizes: Vec<u32>,
    /// The programs to compare with, from `--peer`. `None` stands for all.
    peers: Option<Vec<Program>>,
    /// The number of power losses in the part `arp`, from `--failovers`.
    failovers: Option<usize>,
    /// The number of processes in a large cluster, from `--processes`.
    processes: Option<u8>,
}

impl Options {
    fn parse(args: &[&str]) -> Result<Self> {
        let part_names = PARTS.map(|part| part.name);
        let mut options = Self::default();
        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            match arg {
                "--size" => options.add_size(args.next().unwrap_or_default())?,
                "--failovers" => options.set_failovers(args.next().unwrap_or_default())?,
                "--peer" => options.add_peer(args.next().unwrap_or_default())?,
                "--processes" => options.set_processes(args.next().unwrap_or_default())?,
                name if part_names.iter().any(|part| selects(name, part)) => options.parts.push(name.to_owned()),
                other => bail!(
                    "invalid argument {other:?}; expected --size, --peer, --failovers, --processes or one of \
                     {part_names:?}"
                ),
            }
        }
        options.sizes.sort_unstable();
        Ok(options)
    }

    fn add_size(&mut self, text: &str) -> Result<()> {
        let Ok(size @ 1..) = text.parse::<u32>() else { bail!("invalid --size {text:?}; expected a positive number") };
        self.sizes.push(size);
        Ok(())
    }

    fn set_failovers(&mut self, text: &str) -> Result<()> {
        let Ok(count @ 1..) = text.parse::<usize>() else {
            bail!("invalid --failovers {text:?}; expected a positive number")
        };
        self.failovers = Some(count);
        Ok(())
    }

    fn set_processes(&mut self, text: &str) -> Result<()> {
        let Ok(count @ 1..=nodes::MAX_NODES) = text.parse::<u8>() else {
            bail!("invalid --processes {text:?}; expected a number from 1 to {}", nodes::MAX_NODES)
        };
        self.processes = Some(count);
        Ok(())
    }

    fn add_peer(&mut self, name: &str) -> Result<()> {
        // Any `--peer` replaces the default, so `none` leaves an empty list.
        let peers = self.peers.get_or_insert_default();
        match name {
            "kube-vip" => peers.push(Program::KubeVip),
            "metallb" => peers.push(Program::Metallb),
            "vipcast-metallb" => peers.push(Program::VipcastWithObjects),
            "none" => {}
            other => bail!("invalid --peer {other:?}; expected kube-vip, metallb, vipcast-metallb or none"),
        }
        Ok(())
    }

    fn includes(&self, part: &str) -> bool {
        self.parts.is_empty() || self.parts.iter().any(|name| selects(name, part))
    }

    fn sizes_or(&self, default: &[u32]) -> Vec<u32> {
        if self.sizes.is_empty() { default.to_vec() } else { self.sizes.clone() }
    }

    /// vipcast, and then the programs to compare with.
    fn programs(&self) -> Vec<Program> {
        let peers = self.peers.as_deref().unwrap_or(&[Program::Metallb, Program::KubeVip]);
        [&[Program::Vipcast], peers].concat()
    }
}

/// Whether an argument names a part or its group, as `nodes` does for `nodes-arp`.
fn selects(name: &str, part: &str) -> bool {
    name == part || part.split_once('-').is_some_and(|(group, _)| group == name)
}

/// Runs `bench scale [PART].. [OPTION]..`, and prints one line per result.
///
/// # Errors
/// If the arguments are invalid or a measurement of vipcast fails.
pub fn run(args: &[&str]) -> Result<()> {
    let options = Options::parse(args)?;
    check_tools()?;
    println!("{}", super::description()?);

    for Part { name, measure } in PARTS {
        if options.includes(name) {
            // A new cluster starts faster than thousands of Services can be deleted.
            let mut cluster = Cluster::start_with(Site::build()?, &API_FLAGS)?;
            if let Err(error) = measure(&mut cluster, &options) {
                cluster.site.lab.run.keep_logs();
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Prints the result of one program at one size. Only a failure of vipcast ends the benchmark.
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

/// Starts kube-vip for Services only, by removing the control-plane VIP from `environment`.
fn start_kube_vip(cluster: &Cluster, number: u8, mut environment: Environment) -> Result<Process> {
    environment.retain(|(name, _)| !matches!(*name, "address" | "cp_enable"));
    environment.push(("svc_enable", "true".to_owned()));
    kubevip::start(cluster.site.node(number)?, &paths::cached("kube-vip")?, environment)
}
