//! Runs docs/without-kubernetes.md on full nodes: member election, then kubeadm through the load balancer.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::machines::{blocks, init_with, machines};
use crate::lab::Net;
use crate::lan;
use crate::parts::node::{Node, PREFLIGHT};
use crate::parts::probe::Probe;
use crate::parts::router::Kind;
use crate::scenarios::TIMEOUT;
use crate::site::Site;
use crate::wait;

const PAGE: &str = "docs/without-kubernetes.md";
/// `vipcast check` exits with 2 if it has only warnings.
const WARNED: &str = r#"vipcast() { command vipcast "$@" || [ $? = 2 ]; }"#;

pub(super) fn as_documented(site: &mut Site) -> Result<()> {
    site.router_host(Kind::Bird)?;
    let probe = Probe::start(&site.lab.client, lan::vip(), Duration::from_millis(10))?;
    let machines = machines(site, 3)?;
    let [first, second, _] = &machines[..] else { bail!("there are no machines") };
    elect(site, &machines, &probe)?;

    let ([balancer], [init]) = (&blocks(PAGE, "Bootstrapping", "yaml")?[..], &blocks(PAGE, "Bootstrapping", "sh")?[..])
    else {
        bail!("the page has other parts")
    };
    let [restart] = &blocks(PAGE, "Restarting members", "sh")?[..] else { bail!("the page has another restart") };
    // Restart in reverse order, so that the first node does not become the leader.
    for machine in machines.iter().rev() {
        machine.run(&format!("cat >>/etc/vipcast.yaml <<'EOF'\n{balancer}EOF\n{restart}"))?;
    }
    let (_, init) = init.split_once("sudo kubeadm init").context("the page has no kubeadm init")?;
    let join = init_with(first, init)?;
    second.run(&format!("{join} {PREFLIGHT}"))?;
    let url = format!("https://{}:8443/readyz", lan::vip());
    wait::until("an API server behind the load balancer", TIMEOUT, || site.lab.client.exec("curl", &["-fsSk", &url]))?;
    Ok(())
}

/// Runs the first section. Nodes 3 and 2 start first, so that node 1, which later runs `kubeadm init`, is not the leader.
fn elect(site: &Site, machines: &[Node], probe: &Probe) -> Result<()> {
    const PART: &str = "Member election";
    let ([file], [copy, start]) = (&blocks(PAGE, PART, "yaml")?[..], &blocks(PAGE, PART, "sh")?[..]) else {
        bail!("the page has other parts")
    };
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples");
    let copied = site.lab.run.dir().join("copied");
    fs::create_dir_all(&copied)?;
    let member = |number: u8| (format!("192.168.0.7{}", number - 1), Net::Data.v4(10 + number).to_string());
    let file = (1..=3).map(member).fold(file.clone(), |file, (written, ours)| file.replace(&written, &ours));
    let (directory, examples) = (copied.display(), examples.display());
    let own_machine = machines.first().context("there is no machine")?;
    own_machine
        .run(&format!("cat >vipcast.yaml <<'EOF'\n{file}EOF\nscp() {{ cp \"$1\" \"$2\" {directory}; }}\n{copy}"))?;
    for (number, machine) in (1..=3).zip(machines).rev() {
        let own = |number| format!("localPeer: {{id: server{number}, address: {}", member(number).1);
        let correct = format!("sed -i 's/{}/{}/' vipcast.yaml", own(1), own(number));
        let output = machine.run(&format!("{WARNED}\ncp {examples}/* {directory}/* .\n{correct}\n{start}"))?;
        match number {
            2 => wait::until("one of two to have the address", TIMEOUT, || {
                ensure!(!probe.replies_by_node(Duration::ZERO)?.is_empty(), "no reply");
                Ok(())
            })?,
            1 => ensure!(output.contains("held by"), "{output}"),
            _ => {}
        }
    }
    Ok(())
}
