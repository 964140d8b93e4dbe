//! The options and annotations that select and configure Services.

use super::*;

const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints";
const ELSEWHERE: &str = "/api/v1/namespaces/kube-system/services";

fn address(number: u8) -> String {
    format!("10.90.0.{number}")
}

/// The Services, each at the address of its number: without a class, of ours, of another one, one to be ignored, one that has
/// Endpoints but no slice, and one in another namespace.
fn services(api: &Api) -> Result<Vec<Service>> {
    let create = |name: &str, number: u8, more: &[(&str, &str)], class: Value| {
        let (own, spec) = (address(number), json!({"loadBalancerClass": class}));
        Service::create(api, name, &[&[(ADDRESSES, own.as_str())], more].concat(), &spec)
    };
    let ours = "kube-vip.io/kube-vip-class";
    let in_the_lan = [("kube-vip.io/serviceInterface", Net::Data.device()), ("kube-vip.io/leaseName", "shared")];
    let with_slices = [
        create("plain", 1, &[("vipcast.io/options", "local-pref=150")], Value::Null)?,
        create("ours", 2, &in_the_lan, json!(ours))?,
        create("other", 3, &[], json!("example.com/other"))?,
        create("ignored", 4, &[("kube-vip.io/ignore", "true")], Value::Null)?,
    ];
    with_slices.iter().try_for_each(|service| service.set_endpoints("a", &[("n1", true, true)]))?;
    let without = create("by-endpoints", 5, &[], Value::Null)?;
    let subsets =
        json!([{"addresses": [{"ip": "10.244.0.1", "nodeName": "n1"}], "ports": [{"name": "http", "port": 8080}]}]);
    let meta = json!({"name": "by-endpoints"});
    api.create(ENDPOINTS, &json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": meta, "subsets": subsets}))?;
    let words = json!({ADDRESSES: address(6), "kube-vip.io/allow-reconcile-without-endpoints": "true"});
    let spec = json!({"type": "LoadBalancer", "ports": [{"port": 80}]});
    let meta = json!({"name": "elsewhere", "annotations": words});
    api.create(ELSEWHERE, &json!({"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": spec}))?;
    Ok(with_slices.into_iter().chain([without]).collect())
}

pub(super) fn selection(cluster: &mut Cluster) -> Result<()> {
    // In our own AS, where LOCAL_PREF is told.
    let bird = cluster.site.router(Kind::Bird, Conf { asn: NODE_AS, ..Conf::new(Kind::Bird) })?;
    let (api, node) = (cluster.api(1)?, cluster.site.node(1)?.clone());
    let all = services(&api)?;
    let plain = all.first().context("no Service")?;
    let usual = spec(cluster, 1, &[])?.peer(Kind::Bird.address(), NODE_AS, "", false);
    let rows: [(&str, Spec, &[u8]); 7] = [
        ("--disableServiceUpdates", usual.clone().switch("disableServiceUpdates"), &[1, 2, 6]),
        ("--lbClassOnly", usual.clone().switch("lbClassOnly"), &[2]),
        ("--lbClassName", usual.clone().flag("lbClassName", "example.com/other"), &[1, 3, 6]),
        ("lb_class_legacy_handling", usual.clone().env("lb_class_legacy_handling", "false"), &[2]),
        ("svc_namespace", usual.clone().env("svc_namespace", "kube-system"), &[6]),
        ("--enableEndpoints", usual.clone().switch("enableEndpoints"), &[5, 6]),
        ("--servicesElection", usual.switch("servicesElection").switch("bgpAttachIPToInterface"), &[1, 2, 6]),
    ];
    for (word, spec, served) in rows {
        let vipcast = cluster.site.vipcast(1, &spec)?;
        wait::until(&format!("the routes with {word}"), TIMEOUT, || {
            let has =
                |number: u8| -> Result<(u8, bool)> { Ok((number, !bird.paths(&prefix(&address(number)))?.is_empty())) };
            let there = (1..=6).map(has).collect::<Result<Vec<_>>>()?;
            let there: Vec<u8> = there.into_iter().filter_map(|(number, is)| is.then_some(number)).collect();
            ensure!(there == served, "there are those of {there:?}, not {served:?}");
            Ok(())
        })?;
        if let Some(path) = bird.best(&prefix(&address(1)))? {
            ensure!(path.local_pref == Some(150), "with {word} the first Service has {path:?}");
        }
        match word {
            "--disableServiceUpdates" => wait::holds("the status to be left alone", Duration::from_secs(1), || {
                let status = plain.object()?.pointer("/status/loadBalancer/ingress").cloned();
                ensure!(status.is_none(), "it has {status:?}");
                Ok(())
            })?,
            "--servicesElection" => {
                node.expect_address(Net::Data.device(), address(2).parse()?, true)?;
                node.expect_address("lo", address(1).parse()?, true)?;
            }
            _ => {}
        }
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }
    all.iter().try_for_each(Service::delete)?;
    api.delete(&format!("{ENDPOINTS}/by-endpoints"))?;
    api.delete(&format!("{ELSEWHERE}/elsewhere"))
}
