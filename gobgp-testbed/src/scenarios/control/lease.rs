//! Status and drain with leader election.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{CommandOutput, Control, MASKED, peer, readable, take_events, vip, with};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{VIP, node_address};
use crate::parts::router::{Conf, Kind};
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{external, fence, print_timing, wait_paths};
use crate::site::PREFIX;

/// The election in the document of a node.
fn leadership(role: &str, holder: &str) -> Value {
    let other = if holder == "n1" { "n2" } else { "n1" };
    let (held, others) = if role == "holder" { (json!(MASKED), json!([other])) } else { (Value::Null, json!([])) };
    json!({
        "lease": "kube-system/plndr-cp-lock",
        "role": role,
        "holder": holder,
        "term": held,
        "seconds_left": held,
        "since": MASKED,
        "last_holder": null,
        "fit_others": others,
        "handover": null,
    })
}

/// Leader and follower; the leader is drained, the follower takes over, and the first one comes back as a follower.
pub(super) fn drain(cluster: &mut Cluster) -> Result<()> {
    let began = clock::now();
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let mut controls = Vec::new();
    for number in [1, 2] {
        let spec = cluster.spec(number, &[&bird])?;
        cluster.site.vipcast(number, &spec)?;
        cluster.wait_holder("n1", TIMEOUT)?;
        controls.push(Control::of(cluster.site.node(number)?));
    }
    let [one, two] = controls.as_slice() else { anyhow::bail!("two nodes are needed") };
    wait_paths(&bird, PREFIX, &[external(node_address(1), Some(fence(cluster)?.med))])?;
    bird.wait_established(node_address(2), TIMEOUT)?;
    leader_and_follower(one, two, began)?;

    let asked = clock::now();
    one.drain()?;
    print_timing("drain duration on the leader", clock::since(asked));
    cluster.wait_holder("n2", TIMEOUT)?;
    wait_paths(&bird, PREFIX, &[external(node_address(2), Some(fence(cluster)?.med))])?;
    cluster.site.node(1)?.expect_address("lo", IpAddr::V4(VIP), false)?;
    let mut document = one.wait(began, "/leadership/holder", &json!("n2"))?;
    let events = take_events(&mut document)?;
    let mut steps: Vec<&String> = events.iter().skip_while(|event| !event.starts_with("drain: ")).collect();
    // An offer that is taken within milliseconds may go unseen. Of the last two either may be the last.
    steps.retain(|event| !event.starts_with("lease: offered"));
    if let Some(last) = steps.last_chunk_mut::<2>() {
        last.sort();
    }
    let expected = [
        "drain: drained manually",
        "lease: n2 acquired the lease; announcing until it takes over",
        "route: withdrew 10.88.0.40/32 from 10.77.0.2:179",
        "address: unbound 10.88.0.40",
        "lease: lost the lease: handed over to n2, which is announcing",
    ];
    ensure!(steps == expected, "{steps:#?} instead of {expected:#?}");
    let word = |pointer: &str| document.pointer(pointer).and_then(Value::as_str);
    ensure!(word("/fitness/state") == Some("drained"), "{document:#}");
    ensure!(word("/vips/0/why_not") == Some("n2 holds the lease"), "{document:#}");
    let document = two.wait(began, "/leadership/role", &json!("holder"))?;
    let former = document.pointer("/leadership/last_holder").cloned().context("no last holder")?;
    ensure!(former == json!({"node": "n1", "fenced": true}), "{former}");

    // Nobody is left to take it: the VIP stays where it is, and the command says why.
    two.wait(began, "/leadership/fit_others", &json!([]))?;
    let kept = CommandOutput {
        code: 1,
        out: String::new(),
        err: "vipcast: drain timed out after 1 s: this node holds the lease and no other node is healthy; the drain \
             continues, see vipcast status\n"
            .to_owned(),
    };
    let output = two.run(&["drain", "--timeout", "1"])?;
    ensure!(output == kept, "{output:?} instead of {kept:?}");
    wait_paths(&bird, PREFIX, &[external(node_address(2), Some(fence(cluster)?.med))])?;
    // As soon as somebody is, it goes on.
    one.undrain()?;
    cluster.wait_holder("n1", TIMEOUT)?;
    wait_paths(&bird, PREFIX, &[external(node_address(1), Some(fence(cluster)?.med))])?;
    two.drain()?;
    two.undrain()?;
    two.wait(began, "/fitness/state", &json!("fit"))?;
    cluster.wait_holder("n1", Duration::ZERO).map(drop)
}

fn leader_and_follower(one: &Control, two: &Control, began: Duration) -> Result<()> {
    // The holder hears of the other once that one's session is up.
    one.wait(began, "/leadership/fit_others", &json!(["n2"]))?;
    let document = one.wait(began, "/vips/0", &vip("10.88.0.40", &[Kind::Bird]))?;
    let part = |document: &Value, name: &str| document.get(name).cloned().unwrap_or_default();
    let expected = (json!("lease"), leadership("holder", "n1"), json!([peer(Kind::Bird, &[PREFIX])]));
    let found = (part(&document, "mode"), part(&document, "leadership"), part(&document, "peers"));
    ensure!(found == expected, "{found:#?} instead of {expected:#?}");
    readable(one, &["held by this node, n1, term ", "healthy candidates: n2", "healthy for"])?;
    let unwanted = json!({
        "wanted": false, "bound": false, "announced_to": [], "why_not": "n1 holds the lease",
    });
    let document = two.wait(began, "/peers", &json!([peer(Kind::Bird, &[])]))?;
    let expected = (json!([with(vip("10.88.0.40", &[]), unwanted)]), leadership("follower", "n1"));
    let found = (part(&document, "vips"), part(&document, "leadership"));
    ensure!(found == expected, "{found:#?} instead of {expected:#?}");
    let fitness = json!({"state": "fit", "since": MASKED, "reason": null, "last_error": null});
    ensure!(part(&document, "fitness") == fitness, "{document:#}");
    Ok(())
}

const NODES: &str = "/api/v1/nodes";

/// A node that is cordoned is drained where that is asked for.
pub(super) fn cordon(cluster: &mut Cluster) -> Result<()> {
    let began = clock::now();
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let spec =
        cluster.spec(1, &[&bird])?.switch("drainOnCordon").without("leaderElection").switch("leaderElection=false");
    let vipcast = cluster.site.vipcast(1, &spec)?;
    let control = Control::of(cluster.site.node(1)?);
    let path = external(node_address(1), None);
    wait_paths(&bird, PREFIX, std::slice::from_ref(&path))?;
    // The node is not there yet; vipcast says so, and goes on.
    vipcast.wait_log(&event("cordon_watch_failed").level("WARN").field_has("reason", "n1"), TIMEOUT)?;
    let node = |unschedulable: bool| json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "spec": {"unschedulable": unschedulable}});
    cluster.api(1)?.create(NODES, &node(true))?;
    let cordoned = json!({
        "drained": true, "by_hand": false, "persistent": false, "cordoned": true, "since": MASKED, "done": true,
    });
    control.wait(began, "/drain", &cordoned)?;
    wait_paths(&bird, PREFIX, &[])?;
    let output = control.run(&["undrain"])?;
    ensure!(output.code == 0 && output.out.contains("cordoned"), "{output:?}");
    control.wait(began, "/drain", &cordoned)?;
    cluster.api(1)?.delete(&format!("{NODES}/n1"))?;
    cluster.api(1)?.create(NODES, &node(false))?;
    wait_paths(&bird, PREFIX, std::slice::from_ref(&path))?;
    control.wait(began, "/drain/drained", &json!(false))?;
    cluster.api(1)?.delete(&format!("{NODES}/n1"))
}
