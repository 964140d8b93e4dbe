//! The options and annotations that select and configure Services.

use super::*;

const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints";
const OTHER_NAMESPACE: &str = "/api/v1/namespaces/kube-system/services";

fn address(number: u8) -> String {
    format!("10.90.0.{number}")
}

/// Creates six Services, numbered by address: no class, the default class, another class, ignored, with Endpoints but
/// no EndpointSlice, and in another namespace.
fn services(api: &Api) -> Result<Vec<Service>> {
    let create = |name: &str, number: u8, annotations: &[(&str, &str)], class: Value| {
        let ip = address(number);
        let spec = json!({"loadBalancerClass": class});
        Service::create(api, name, &[&[(ADDRESSES, ip.as_str())], annotations].concat(), &spec)
    };
    let default_class = "kube-vip.io/kube-vip-class";
    let lan_annotations = [("kube-vip.io/serviceInterface", Net::Data.device()), ("kube-vip.io/leaseName", "shared")];
    let with_slices = [
        create("plain", 1, &[("vipcast.io/options", "local-pref=150")], Value::Null)?,
        create("ours", 2, &lan_annotations, json!(default_class))?,
        create("other", 3, &[], json!("example.com/other"))?,
        create("ignored", 4, &[("kube-vip.io/ignore", "true")], Value::Null)?,
    ];
    for service in &with_slices {
        service.set_endpoints("a", &[("n1", true, true)])?;
    }

    let without_slice = create("by-endpoints", 5, &[], Value::Null)?;
    let subsets =
        json!([{"addresses": [{"ip": "10.244.0.1", "nodeName": "n1"}], "ports": [{"name": "http", "port": 8080}]}]);
    let meta = json!({"name": "by-endpoints"});
    api.create(ENDPOINTS, &json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": meta, "subsets": subsets}))?;

    let other_annotations = json!({ADDRESSES: address(6), "kube-vip.io/allow-reconcile-without-endpoints": "true"});
    let spec = json!({"type": "LoadBalancer", "ports": [{"port": 80}]});
    let meta = json!({"name": "elsewhere", "annotations": other_annotations});
    api.create(OTHER_NAMESPACE, &json!({"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": spec}))?;
    Ok(with_slices.into_iter().chain([without_slice]).collect())
}

pub(super) fn selection(cluster: &mut Cluster) -> Result<()> {
    // Use iBGP, so that LOCAL_PREF is sent.
    let bird = cluster.site.router(Kind::Bird, Conf { asn: NODE_AS, ..Conf::new(Kind::Bird) })?;
    let api = cluster.api(1)?;
    let node = cluster.site.node(1)?.clone();
    let all = services(&api)?;
    let plain = all.first().context("no Service")?;
    let base = spec(cluster, 1, &[])?.peer(Kind::Bird.address(), NODE_AS, "", false);

    let rows: [(&str, Spec, &[u8]); 7] = [
        ("--disableServiceUpdates", base.clone().switch("disableServiceUpdates"), &[1, 2, 6]),
        ("--lbClassOnly", base.clone().switch("lbClassOnly"), &[2]),
        ("--lbClassName", base.clone().flag("lbClassName", "example.com/other"), &[1, 3, 6]),
        ("lb_class_legacy_handling", base.clone().env("lb_class_legacy_handling", "false"), &[2]),
        ("svc_namespace", base.clone().env("svc_namespace", "kube-system"), &[6]),
        ("--enableEndpoints", base.clone().switch("enableEndpoints"), &[5, 6]),
        ("--servicesElection", base.switch("servicesElection").switch("bgpAttachIPToInterface"), &[1, 2, 6]),
    ];
    for (option, spec, served) in rows {
        let vipcast = cluster.site.vipcast(1, &spec)?;
        wait::until(&format!("the routes with {option}"), TIMEOUT, || {
            let mut advertised: Vec<u8> = Vec::new();
            for number in 1..=6 {
                if !bird.paths(&prefix(&address(number)))?.is_empty() {
                    advertised.push(number);
                }
            }
            ensure!(advertised == served, "the advertised Services are {advertised:?}, not {served:?}");
            Ok(())
        })?;
        if let Some(path) = bird.best(&prefix(&address(1)))? {
            ensure!(path.local_pref == Some(150), "with {option} the first Service has {path:?}");
        }
        match option {
            "--disableServiceUpdates" => wait::holds("the status to be left alone", Duration::from_secs(1), || {
                let status = plain.object()?.pointer("/status/loadBalancer/ingress").cloned();
                ensure!(status.is_none(), "the status is {status:?}");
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
    api.delete(&format!("{OTHER_NAMESPACE}/elsewhere"))
}
