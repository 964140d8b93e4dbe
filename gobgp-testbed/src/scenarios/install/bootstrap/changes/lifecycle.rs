//! `vipcast install` through the life of a node: migration, upgrade, changes and rollbacks. None may cost the client a
//! ping, and each new pod must carry the client's traffic.

use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};

use super::{Changes, MANIFEST, PASSWORD, SECOND_ROUTER, peer, without_loss};
use crate::clock;
use crate::host::Host;
use crate::lab::{FAR_HOST, NODE_AS, Net, VIP, VIP6, node_address};
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::{self, KUBE_VIP_RELEASE, Node};
use crate::parts::probe::Probe;
use crate::parts::readme::ROUTER;
use crate::parts::router::{Neighbor, Router, RouterConfig};
use crate::scenarios::install::bootstrap::guides::{CURRENT_IMAGE, NEW_IMAGE, UPGRADE};
use crate::scenarios::install::bootstrap::machines::PING_INTERVAL;
use crate::scenarios::install::bootstrap::procedures::{self, STATIC_PODS, expect_exit, install};
use crate::scenarios::install::bootstrap::{FIRST_NODE, SECOND_NODE, migration};
use crate::site::{Site, step};
use crate::wait::{self, TIMEOUT};

const CONFIG_FILE: &str = "/etc/vipcast/config.yaml";
/// The AS of the router that is two hops away.
const FAR_AS: u32 = 65020;
/// The kubelet would change it in a variable.
const FAR_PASSWORD: &str = "far$$secret";

/// The cluster, and the client's pings to its VIP.
struct Lifecycle {
    changes: Changes,
    probe: Probe,
}

pub(crate) fn run(site: &mut Site) -> Result<()> {
    let (_middle, far_host) = site.lab.far_host()?;
    let routers = start_routers(site, &far_host)?;
    let changes = step("an installation before kubeadm", || Changes::start(site))?;
    node::import(site.lab.run.dir(), &[node::kube_vip_release_image], &[&changes.second])?;
    let cluster = Lifecycle { probe: changes.probe(VIP)?, changes };

    let run = |name, change: &dyn Fn(&Lifecycle) -> Result<()>| {
        step(name, || without_loss(&cluster.probe, || change(&cluster)))
    };
    run("a migration and its rollback", &Lifecycle::migrate)?;
    run("an upgrade of the leader and its rollback", &Lifecycle::upgrade)?;
    run("a multihop router with a password", &Lifecycle::add_password)?;
    run("an interrupted change that breaks a session", &Lifecycle::interrupt)?;
    run("a configuration file", &|cluster| cluster.use_file(&routers))
}

/// The client's gateway, a router with a password, both with BFD, and a multihop router with another password.
fn start_routers(site: &mut Site, far_host: &Host) -> Result<[Rc<Router>; 3]> {
    let neighbors = |password: &str, multihop| {
        let addresses = [FIRST_NODE, SECOND_NODE].map(node_address);
        addresses.map(|node| Neighbor { password: Some(password.to_owned()), multihop, ..Neighbor::new(node) }).to_vec()
    };
    let first = site.router(ROUTER, RouterConfig::new(ROUTER).with_bfd())?;
    let conf = RouterConfig { neighbors: neighbors(PASSWORD, None), ..RouterConfig::new(SECOND_ROUTER) };
    let second = site.router(SECOND_ROUTER, conf.with_bfd())?;

    let conf = RouterConfig { asn: FAR_AS, neighbors: neighbors(FAR_PASSWORD, Some(5)), ..RouterConfig::new(ROUTER) };
    Ok([first, second, site.router_on(far_host, ROUTER, conf)?])
}

fn far_address() -> IpAddr {
    Net::Far.v4(FAR_HOST).into()
}

/// The option for the first router and the multihop one.
fn with_far_peer(asn: u32, password: &str) -> String {
    format!("--bgppeers '{},{}:{asn}:{password}:true'", peer(ROUTER), far_address())
}

fn manifest(node: &Node) -> Result<String> {
    node.run(&format!("cat {MANIFEST}"))
}

impl Lifecycle {
    /// Drains the other node if it leads. The client must then get its replies from this one.
    fn expect_to_serve(&self, number: u8) -> Result<()> {
        let other = if number == FIRST_NODE { &self.changes.second } else { &self.changes.first };
        if other.run("vipcast status")?.contains("held by this node") {
            let has_candidate = format!("vipcast status | grep 'healthy candidates: n{number}'");
            wait::until("the leader to know the new pod", TIMEOUT, || other.run(&has_candidate))?;
            other.run("vipcast drain && vipcast undrain")?;
            wait::until("the drained node to be healthy", TIMEOUT, || {
                other.run("vipcast status | grep '^n. is healthy'")
            })?;
        }
        self.probe.wait_reply(number, clock::now(), TIMEOUT).map(drop)
    }

    /// The second node runs the real kube-vip with its default timers, and a label and a comment of the operator.
    fn migrate(&self) -> Result<()> {
        let node = &self.changes.second;
        self.expect_to_serve(FIRST_NODE)?;
        let flags = format!("--interface lo --address {VIP} --bgp --leaderElection --bgppeers {}", peer(ROUTER));
        node.run(&format!(
            "vipcast manifest pod {flags} --bgpRouterID {} --image {KUBE_VIP_RELEASE} |
                 sed -E '/name: vip_(leasedur|renewdead|retryper)/,+1d; s/^metadata:/# ours\\n&\\n  labels: {{a: b}}/' >vip.yaml
             mv vip.yaml {MANIFEST}",
            node_address(SECOND_NODE)
        ))?;
        wait::until("kube-vip", POD_TIMEOUT, || node.run("grep -qsx kube-vip /proc/[0-9]*/comm && ! vipcast status"))?;
        let original = manifest(node)?;

        expect_exit(node, &format!("vipcast install --yes {flags}"), 1, "this node runs kube-vip")?;
        migration::replace_image(node)?;
        procedures::roll_back(node, migration::PAGE)?;
        ensure!(manifest(node)? == original, "the rollback has not restored kube-vip's manifest");
        node.run("grep -qsx kube-vip /proc/[0-9]*/comm")?;

        migration::replace_image(node)?;
        let migrated = manifest(node)?;
        ensure!(migrated.contains("# ours\n") && migrated.contains("a: b"), "an edit is lost: {migrated}");
        self.expect_to_serve(SECOND_NODE)?;
        node.run(
            "kubectl -n kube-system get lease plndr-cp-lock -o jsonpath={.spec.leaseDurationSeconds} | grep -x 15",
        )?;
        Ok(())
    }

    /// The second node leads. A missing image must not stop its pod.
    fn upgrade(&self) -> Result<()> {
        let node = &self.changes.second;
        let original = manifest(node)?;
        let upgrade = format!("vipcast install --image {NEW_IMAGE}");
        expect_exit(node, &format!("{upgrade} --yes"), 1, "lacks the image")?;
        node.run(&format!("ctr -n k8s.io images tag {CURRENT_IMAGE} {NEW_IMAGE}"))?;
        expect_exit(node, &format!("{upgrade} --dry-run --detailed-exitcode"), 2, &format!("+ image: {NEW_IMAGE}"))?;
        expect_exit(node, &format!("echo y | {upgrade}"), 1, "add --yes")?;
        expect_exit(node, &procedures::at_terminal("", &upgrade), 1, "[y/N]")?;
        ensure!(manifest(node)? == original, "the manifest has changed without consent");

        let documented = procedures::command(UPGRADE, STATIC_PODS)?.replace("sudo ", "");
        expect_exit(node, &procedures::at_terminal("y", &documented), 0, "n2 is healthy")?;
        ensure!(manifest(node)? == original.replace(CURRENT_IMAGE, NEW_IMAGE), "more than the image has changed");
        let has_image =
            format!("kubectl -n kube-system get pod kube-vip-n2 -o jsonpath={{.spec..image}} | grep {NEW_IMAGE}");
        wait::until("the mirror pod", POD_TIMEOUT, || node.run(&has_image))?;
        self.expect_to_serve(SECOND_NODE)?;

        procedures::roll_back(node, UPGRADE)?;
        ensure!(manifest(node)? == original, "the rollback has not restored the manifest");
        expect_exit(node, "vipcast install --rollback --detailed-exitcode", 0, "nothing changes")?;
        self.expect_to_serve(SECOND_NODE)
    }

    /// The password must be in a private file, and in no output or pod.
    fn add_password(&self) -> Result<()> {
        let node = &self.changes.first;
        let file = format!("/etc/kubernetes/vipcast/bgp-{}", far_address());
        expect_exit(node, &format!("vipcast install --yes {}", with_far_peer(FAR_AS, "x")), 1, &file)?;
        let output = install(node, &with_far_peer(FAR_AS, FAR_PASSWORD))?;
        let has_session = format!("vipcast status | grep '^{}:179 *Established'", far_address());
        wait::until("the new session", TIMEOUT, || node.run(&has_session))?;

        let mirror = wait::until("the mirror pod", POD_TIMEOUT, || {
            node.run("kubectl -n kube-system get pod kube-vip-n1 -o json >pod && grep -q password-file pod && cat pod")
        })?;
        ensure!(!(output + &mirror).contains("far$"), "the password is visible");
        ensure!(node.run(&format!("stat -c %a {file}"))? == "600\n", "others can read the password");
        for password in ["x", FAR_PASSWORD] {
            let repeat = format!("vipcast install --detailed-exitcode {}", with_far_peer(FAR_AS, password));
            expect_exit(node, &repeat, 0, "nothing changes")?;
        }
        Ok(())
    }

    /// `check` does not probe a router that has a session, and the other session makes the pod ready. The first command
    /// is killed once it has written the manifest, and the second must restore what the first has replaced.
    fn interrupt(&self) -> Result<()> {
        let node = &self.changes.first;
        let files = format!("cat {MANIFEST} /etc/kubernetes/vipcast/*; ls -A /etc/kubernetes/manifests");
        let original = node.run(&files)?;
        let wrong = format!("vipcast install --yes {}", with_far_peer(FAR_AS, "wrong"));
        let failed = expect_exit(node, &format!("{wrong} --timeout 30"), 1, "passwords are restored\n")?;
        ensure!(failed.contains("has not returned"), "the change has failed for another reason: {failed}");
        ensure!(node.run(&files)? == original, "the files are not restored");

        let wrong = format!("vipcast install --yes --bgppeers {}:{FAR_AS}", ROUTER.address());
        let second = node.run(&format!(
            "{wrong} >first.log 2>&1 &
             timeout 60 sh -c 'until grep -q waiting first.log; do sleep 0.1; done'
             ! vipcast install --yes --port 6443 2>&1
             kill -9 $!; wait"
        ))?;
        ensure!(second.contains("another `vipcast install` is running"), "the second command has printed {second}");
        wait::until("the pod with the wrong AS", POD_TIMEOUT, || {
            node.run("! vipcast status --ready && vipcast status")
        })?;
        expect_exit(node, &format!("{wrong} --timeout 2"), 1, "continuing an interrupted change")?;
        ensure!(node.run(&files)? == original, "the files from before the interruption are not restored");
        wait::until("the restored pod", POD_TIMEOUT, || node.run("vipcast status --ready"))?;
        self.expect_to_serve(FIRST_NODE)
    }

    /// The second node is installed anew from the file, and the first changes from flags to it.
    fn use_file(&self, routers: &[Rc<Router>; 3]) -> Result<()> {
        let Changes { first, second, client } = &self.changes;
        second.run(&format!("rm {MANIFEST}"))?;
        wait::until("the pod to stop", POD_TIMEOUT, || second.run("! vipcast status"))?;
        let option = format!("--config-file {CONFIG_FILE}");
        for (node, number) in [(second, SECOND_NODE), (first, FIRST_NODE)] {
            node.run("mkdir -p /etc/vipcast")?;
            node.write("/etc/vipcast/second", PASSWORD)?;
            node.write(CONFIG_FILE, &config_file())?;
            install(node, &option)?;
            for router in routers {
                router.wait_established(node_address(number), TIMEOUT)?;
            }
            for router in routers.iter().take(2) {
                router.wait_bfd(node_address(number), "up", TIMEOUT, |session| session.is_up())?;
            }
        }
        let probe = Probe::start(client, VIP6.into(), PING_INTERVAL)?;
        wait::until("a reply from the IPv6 VIP", TIMEOUT, || probe.replies()?.pop().context("there is none"))?;
        for router in routers {
            router.wait_best(&format!("{VIP}/32"), node_address(SECOND_NODE), TIMEOUT)?;
        }

        // The daemon reloads the first edit, and cannot reload the second.
        let repeat = format!("vipcast install --yes --detailed-exitcode {option}");
        let edit = |script: &str| format!("sed -i '{script}' {CONFIG_FILE}; {repeat}");
        expect_exit(first, &edit("s/description: first/description: tor/"), 0, "nothing changes")?;
        expect_exit(first, &edit("s/election: {}/election: {heartbeatMilliseconds: 200}/"), 2, "needs a new pod")?;
        expect_exit(first, &repeat, 0, "nothing changes")?;
        self.expect_to_serve(FIRST_NODE)?;
        expect_exit(first, &edit("s/localAS/localSA/"), 1, "localSA").map(drop)
    }
}

fn config_file() -> String {
    let [first, second] =
        [ROUTER, SECOND_ROUTER].map(|kind| format!("address: {}, as: {}", kind.address(), kind.asn()));
    format!(
        "apiVersion: vipcast.io/v1alpha1
kind: Config
vips: [{VIP}, '{VIP6}']
interface: lo
election: {{}}
bgp:
  localAS: {NODE_AS}
  peers:
  - {{{first}, bfd: {{}}, description: first}}
  - {{{second}, bfd: {{}}, passwordFile: /etc/vipcast/second}}
  - {{address: {}, as: {FAR_AS}, multihop: true, password: '{FAR_PASSWORD}'}}",
        far_address()
    )
}
