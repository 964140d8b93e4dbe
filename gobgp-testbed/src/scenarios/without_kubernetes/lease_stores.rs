//! Lease stores: migrating an etcd election from kube-vip, and diagnosing a store that rejects requests.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::Net;
use crate::outcome::SetupFailed;
use crate::parts::api::Api;
use crate::parts::etcd::Etcd;
use crate::parts::pki::Pki;
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::scenarios::control::Control;
use crate::scenarios::expect::print_timing;
use crate::scenarios::preflight::inspect;
use crate::scenarios::{Run, Scenario, TIMEOUT};
use crate::site::Site;
use crate::{clock, lan, paths, wait};

pub(super) const MIGRATION: Scenario = Scenario {
    name: "43-etcd-migration",
    description: "kube-vip and vipcast never both own the VIP, on an etcd with authentication and a separate HTTP port",
    run: Run::Site(etcd_migration),
};

pub(super) const FAILURES: Scenario = Scenario {
    name: "44-lease-failures",
    description: "`status` and `check` report a hanging admission webhook; `status` reports an expired certificate",
    run: Run::Cluster(lease_failures),
};

const LEASE: &str = "lease kube-system/plndr-cp-lock";
const GUARD: &str = "kube-system-plndr-cp-lock/vipcast.kube-system";
/// Longer than the 5 s lease, after which either program would take the VIP.
const PAST_EXPIRY: Duration = Duration::from_secs(7);
const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

fn etcd_migration(site: &mut Site) -> Result<()> {
    let started = clock::now();
    let pki = Pki::create(&site.lab.run.dir().join("etcd-auth-pki"))?;
    let etcd = Etcd::start_with_auth((site.node(3)?.clone(), Net::Management.v4(13)), &pki).context(SetupFailed)?;
    expect_http_ports_diagnosed(site, &etcd, started)?;

    let grant = |prefix| etcd.ctl_as_root(&pki, &format!("role grant-permission client --prefix readwrite {prefix}"));
    grant("kube-system-plndr-cp-lock/")?;
    let old_leader = kube_vip(site, 1, &etcd)?;
    wait_owner(site, 1)?;

    expect_check(site.node(2)?, &spec(2, &etcd), "etcd", "wrong", "permission denied")?;

    grant("/vipcast/leases/")?;
    grant("plndr-cp-lock/")?;
    expect_check(site.node(2)?, &spec(2, &etcd), LEASE, "good", "kube-vip on n1")?;

    // vipcast follows a kube-vip leader until that exits.
    let second = site.vipcast(2, &spec(2, &etcd))?;
    Control::of(site.node(2)?).wait(started, "/leadership/holder", &json!("n1"))?;
    expect_stable_owner(site, 1)?;
    old_leader.term()?;
    let elapsed = wait_owner(site, 2)?;
    print_timing("from stopping the last kube-vip to vipcast's takeover", elapsed);

    // A waiting kube-vip does not take the VIP during a handover between two vipcast nodes.
    let queued = kube_vip(site, 3, &etcd)?;
    queued.log().wait_line(queued.start_offset(), &["New leader", "n2"], TIMEOUT)?;
    let first = site.vipcast(1, &spec(1, &etcd))?;
    Control::of(site.node(2)?).wait(started, "/leadership/fit_others", &json!(["n1"]))?;

    second.term()?;
    second.wait_exit(TIMEOUT)?;
    expect_stable_owner(site, 1)?;
    let guard = etcd.ctl_as_root(&pki, &format!("get --print-value-only {GUARD}"))?;
    ensure!(guard.trim() == "n1", "after the handover the guard key names {guard:?}");

    // It does take over from a vipcast that stops renewing.
    first.freeze()?;
    let elapsed = wait_owner(site, 3)?;
    print_timing("from freezing vipcast to kube-vip's takeover", elapsed);
    first.thaw()?;
    Control::of(site.node(1)?).wait(started, "/leadership/holder", &json!("n3"))?;
    ensure!(owners(site)? == [3], "the resumed vipcast took the VIP back");

    first.kill();
    queued.term()?;
    queued.wait_exit(TIMEOUT)?;
    etcd.remove()
}

/// The log, `status` and `check` name the cause and the remedy, with and without TLS.
fn expect_http_ports_diagnosed(site: &mut Site, etcd: &Etcd, started: Duration) -> Result<()> {
    let text = "--listen-client-http-urls port, or a proxy), but the election requires gRPC; set --etcdEndpoints";
    for url in Etcd::http_only_endpoints(Net::Management.v4(13)) {
        let spec = spec(2, etcd).flag("etcdEndpoints", url);
        expect_check(site.node(2)?, &spec, "etcd", "wrong", text)?;
        let vipcast = site.vipcast(2, &spec)?;
        vipcast.wait_log(&event("api_call_failed").field_has("reason", text), TIMEOUT)?;
        wait_reason(site.node(2)?, started, &[text])?;
        vipcast.terminate(TIMEOUT)?;
    }
    Ok(())
}

/// Flags that kube-vip and vipcast both accept.
fn spec(number: u8, etcd: &Etcd) -> Spec {
    let spec = Spec::manager().switch("arp").switch("controlplane").flag("interface", Net::Data.device());
    spec.flag("address", lan::vip()).flag("vipSubnet", 32).flag("nodeName", format!("n{number}")).etcd_election(etcd)
}

fn kube_vip(site: &Site, number: u8, etcd: &Etcd) -> Result<Process> {
    site.node(number)?.spawn("kube-vip", &paths::cached("kube-vip")?, |command| {
        command.args(spec(number, etcd).args()).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    })
}

/// The nodes that have the VIP bound.
fn owners(site: &Site) -> Result<Vec<u8>> {
    let mut owners = Vec::new();
    for number in 1..=3 {
        if site.node(number)?.addresses(Net::Data.device())?.contains(&lan::vip()) {
            owners.push(number);
        }
    }

    Ok(owners)
}

/// Waits until the node binds the VIP, and requires that no other node has it then. Returns the time waited.
fn wait_owner(site: &Site, number: u8) -> Result<Duration> {
    let started = clock::now();
    let found = wait::until(&format!("n{number} to bind the VIP"), TIMEOUT * 2, || {
        let owners = owners(site)?;
        ensure!(owners.contains(&number) || owners.len() > 1, "the owners are {owners:?}");
        Ok(owners)
    })?;
    ensure!(found == [number], "dual ownership: {found:?}");
    Ok(clock::since(started))
}

fn expect_stable_owner(site: &Site, number: u8) -> Result<()> {
    wait::holds(&format!("n{number} to remain the only owner"), PAST_EXPIRY, || {
        let owners = owners(site)?;
        ensure!(owners == [number], "the owners are {owners:?}");
        Ok(())
    })
}

fn expect_check(node: &Host, spec: &Spec, name: &str, verdict: &str, fragment: &str) -> Result<()> {
    let findings = inspect(node, spec)?.checks;
    let matches = findings.get(name).is_some_and(|(found, text)| found == verdict && text.contains(fragment));
    ensure!(matches, "expected {name} to be {verdict} with {fragment:?}: {findings:#?}");
    Ok(())
}

fn lease_failures(cluster: &mut Cluster) -> Result<()> {
    let started = clock::now();
    let api = cluster.api(1)?;
    let node = cluster.site.node(1)?.clone();
    let spec = cluster.lan_spec(1, Net::Data.device())?;
    cluster.site.vipcast(1, &spec)?;
    cluster.wait_holder("n1", TIMEOUT)?;

    let kubeconfig = cluster.site.node(2)?.file("expired.conf");
    let server = format!("https://{}:6443", Net::Management.v4(12));
    cluster.pki.kubeconfig(&kubeconfig, &server, &cluster.pki.expired_client("expired")?)?;
    let expired = cluster.lan_spec(2, Net::Data.device())?.flag("k8sConfigPath", kubeconfig.display());
    cluster.site.vipcast(2, &expired)?;
    wait_reason(cluster.site.node(2)?, started, &[LEASE, "last get failed", "401"])?;

    // The kernel accepts connections to this socket, and nothing ever responds.
    let listener = node.in_namespace(|| Ok(TcpListener::bind((Net::Management.v4(11), 0))?))?;
    create_webhook(&api, listener.local_addr()?)?;
    let reported = wait_reason(&node, started, &[LEASE, "no renewal seen for", "last update failed"])
        .and_then(|()| expect_check(&node, &spec, LEASE, "wrong", "dry-run write failed"));

    api.delete(&format!("{WEBHOOKS}/hangs"))?;
    drop(listener);
    reported?;

    Control::of(&node).wait(started, "/fitness/reason", &Value::Null)?;
    expect_check(&node, &spec, LEASE, "good", "n1")
}

/// Sends every update of the control plane's Lease to an admission webhook at `server`.
fn create_webhook(api: &Api, server: SocketAddr) -> Result<()> {
    let rule = json!({
        "apiGroups": ["coordination.k8s.io"],
        "apiVersions": ["v1"],
        "operations": ["UPDATE"],
        "resources": ["leases"],
    });
    let webhook = json!({
        "name": "hangs.vipcast.test",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"url": format!("https://{server}/")},
        "rules": [rule],
        "matchConditions": [{"name": "vip", "expression": "object.metadata.name == 'plndr-cp-lock'"}],
    });
    api.create(WEBHOOKS, &json!({"metadata": {"name": "hangs"}, "webhooks": [webhook]}))?;
    Ok(())
}

fn wait_reason(node: &Host, started: Duration, fragments: &[&str]) -> Result<()> {
    wait::until(&format!("the status of {} to report {fragments:?}", node.name()), TIMEOUT * 2, || {
        let status = Control::of(node).status(started)?;
        let reason = status.pointer("/fitness/reason").and_then(Value::as_str).unwrap_or_default();
        ensure!(fragments.iter().all(|fragment| reason.contains(fragment)), "the reason is {reason:?}");
        Ok(())
    })
}
