//! Renders the Helm chart with different values.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::host::Host;
use crate::json::Lookup as _;
use crate::parts::prometheus::RULES;
use crate::paths;
use crate::support::manifests::{documents, run};

// JSON pointers into the DaemonSet.
const CONTAINER: &str = "/spec/template/spec/containers/0";
const AFFINITY: &str = "/spec/template/spec/affinity";

/// Values for a control-plane VIP. Services are enabled by default.
const WITH_VIP: &str = "config.vips={192.0.2.75}";

/// Values that enable every optional part of the DaemonSet and its permissions.
pub(super) const ALL_VALUES: &str = "config.vips={192.0.2.75},config.services.enabled=false,labelNamespace=true,\
    podMonitor.enabled=true,podLabels.a=b,podAnnotations.a=b,updateStrategy.type=OnDelete,\
    readinessProbe.periodSeconds=1,\
    extraEnv[0].name=a,extraEnv[0].value=b,extraVolumes[0].name=hooks,extraVolumes[0].hostPath.path=/opt/hooks,\
    extraVolumeMounts[0].name=hooks,extraVolumeMounts[0].mountPath=/hooks";

/// A directory below docs/.
pub(super) fn docs(directory: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(directory)
}

/// The objects of a chart with these `--set` values.
pub(super) fn render(host: &Host, chart: &Path, values: &str) -> Result<Vec<Value>> {
    render_for(host, chart, "kube-system", "1.29.0", values)
}

/// Like [`render`], for a release in `namespace` on this version of Kubernetes.
fn render_for(host: &Host, chart: &Path, namespace: &str, version: &str, values: &str) -> Result<Vec<Value>> {
    let chart = chart.display().to_string();
    let args = ["template", "vipcast", &chart, "--namespace", namespace, "--kube-version", version, "--set", values];
    let mut objects = documents(&host.exec(paths::kubernetes("helm")?, &args)?)?;
    // A template that renders nothing leaves an empty document.
    objects.retain(|object| !object.is_null());
    Ok(objects)
}

fn find_kind<'a>(objects: &'a [Value], kind: &str) -> Result<&'a Value> {
    objects.iter().find(|object| object.get("kind") == Some(&json!(kind))).with_context(|| format!("no {kind}"))
}

/// Lints the chart, and checks its output for default, invalid and special values. `base` has the objects of the
/// kustomize base, which a unit test compares with `vipcast manifest`.
pub(super) fn check(host: &Host, base: &[Value]) -> Result<()> {
    let chart = docs("chart");
    host.exec(paths::kubernetes("helm")?, &["lint", "--strict", &chart.display().to_string()])?;

    check_defaults(host, &chart, base)?;
    check_invalid_values(host, &chart)?;
    check_ranges(host, &chart)?;
    check_permissions(host, &chart)?;
    check_services_only(host, &chart)?;
    check_names(host, &chart)?;
    check_container(host, &chart)?;
    check_escaping(host, &chart)?;
    check_replaced_variables(host, &chart)?;
    check_restarts(host, &chart)?;
    check_flow_schema(host, &chart)?;
    check_affinity(host, &chart)?;
    check_liveness_probe(host, &chart)?;
    check_monitoring(host, &chart)?;
    check_metallb(host, &chart)?;
    check_subchart(host, &chart)
}

/// With default values, the chart renders the same objects as kustomize.
fn check_defaults(host: &Host, chart: &Path, base: &[Value]) -> Result<()> {
    // The base has no liveness probe, because it cannot tell whether its configuration file will delay start-up.
    // For the same reason it may always read the usual pool, and write per-Service Leases.
    // It may serve a control-plane VIP, so it has that port and socket.
    let values =
        format!("{WITH_VIP},livenessProbe.enabled=false,config.services.pool=kubevip,config.services.spread=true");
    let mut defaults = render(host, chart, &values)?;
    // Only Helm can compute the checksum.
    for metadata in
        defaults.iter_mut().filter_map(|object| object.pointer_mut("/spec/template/metadata")?.as_object_mut())
    {
        metadata.remove("annotations");
    }
    for kind in ["DaemonSet", "ServiceAccount", "ClusterRole", "ClusterRoleBinding"] {
        let object = find_kind(&defaults, kind)?;
        ensure!(object == find_kind(base, kind)?, "the chart's {kind} differs from that of kustomize: {object:#}");
    }
    Ok(())
}

/// Helm rejects unknown keys and contradictory values.
fn check_invalid_values(host: &Host, chart: &Path) -> Result<()> {
    // The error also quotes the command line, so the expected text must not be a part of the values.
    let cases = [
        ("config.vipz[0]=192.0.2.75", "additional properties 'vipz' not allowed"),
        ("config.vips={192.0.2.75},staticPodVIP=192.0.2.75", "remove config.vips"),
        ("config.vips={192.0.2.75},servicesOnly=true", "remove one of them"),
        ("keepConnectionsSeconds=86401", "maximum"),
        ("addressRange=192.0.2.200-192.0.2", "is not valid"),
        ("addressRange=192.0.2.220-192.0.2.200", "write 192.0.2.200-192.0.2.220"),
        ("addressRange=192.0.2.0/28,metallb.namespace=lb", "in an IPAddressPool"),
        ("image.repository=vipcast:1", "move the tag"),
        ("podMonitor.enabled=true,config.control.http=off", "needs a port to scrape"),
        ("podMonitor.enabled=true,config.control.http=127.0.0.1:2112", "cannot scrape a loopback address"),
        ("podMonitor.enabled=true,extraEnv[0].name=prometheus_server", "set config.control.http instead"),
    ];
    for (values, expected) in cases {
        let error = render(host, chart, values).err().with_context(|| format!("Helm accepted {values}"))?;
        ensure!(error.to_string().contains(expected), "unexpected error for {values}: {error}");
    }
    Ok(())
}

/// The chart grants exactly what `vipcast manifest rbac` does for the same settings.
fn check_permissions(host: &Host, chart: &Path) -> Result<()> {
    for (values, flags) in [
        ("config.services.enabled=false", ""),
        ("config.services.enabled=false,extraEnv[0].name=svc_enable,extraEnv[0].value=t", "--services"),
        ("config.services.spread=false", "--services"),
        ("config.services.spread=true", "--services --servicesElection"),
        ("config.services.spread=true,rbac.leaseNamespaces={kube-system}", "--services"),
        ("config.election.leaseName=ha/lock", "--services --leaseName ha/lock"),
        ("config.overrides[0].nodes=n1,config.overrides[0].services.pool=lb/edge", "--services --servicesPool lb/edge"),
        ("extraEnv[0].name=svc_leasename,extraEnv[0].value=lb/lock", "--services --servicesLeaseName lb/lock"),
        ("extraEnv[0].name=enable_endpoints,extraEnv[0].value=t", "--services --enableEndpoints"),
        ("extraEnv[0].name=enable_node_labeling,extraEnv[0].value=f", "--services"),
        ("extraEnv[0].name=enable_node_labeling,extraEnv[0].value=T", "--services --enableNodeLabeling"),
        (
            "extraEnv[0].name=enable_node_labeling,extraEnv[0].valueFrom.secretKeyRef.key=a",
            "--services --enableNodeLabeling",
        ),
        ("metallb.namespace=metallb-system", "--metallbNamespace metallb-system"),
    ] {
        let mut rendered = render(host, chart, &format!("servicesOnly=false,{values}"))?;
        rendered.retain(|object| !matches!(object.text_at("/kind"), "ConfigMap" | "DaemonSet"));
        let mut args = vec!["manifest", "rbac", "--flowSchema", "v1"];
        args.extend(flags.split_whitespace());
        // The chart knows the pods' settings, whereas the command has to be told that this one is off.
        if !args.contains(&"--servicesElection") {
            args.push("--servicesElection=false");
        }
        let (yaml, _) = run(host, &args)?;
        let generated = documents(&yaml)?;
        let is_equal = rendered.len() == generated.len() && generated.iter().all(|object| rendered.contains(object));
        ensure!(is_equal, "with {values}, the chart renders {:#} instead of\n{yaml}", json!(rendered));
    }
    Ok(())
}

/// The chart and `--addressRange` accept the same ranges.
fn check_ranges(host: &Host, chart: &Path) -> Result<()> {
    // The commas are escaped as in docs/install/helm.md.
    let render_range = |range: &str| render(host, chart, &format!("addressRange={}", range.replace(',', "\\,")));
    let generate = |range: &str| run(host, &["manifest", "services", "--addressRange", range]);

    let valid = "192.0.2.9-192.0.2.10,192.0.2.1,fd00::f-FD00::10,fd01::/128";
    generate(valid)?;
    let objects = render_range(valid)?;
    let pool = objects.iter().find_map(|object| object.pointer("/data/range-global"));
    ensure!(pool == Some(&json!(valid)), "the pool is {pool:?}");

    let short = "192.0.2.200\u{2013}220,fd00::10-ff";
    generate(short)?;
    let objects = render_range(short)?;
    let pool = objects.iter().find_map(|object| object.pointer("/data/range-global"));
    ensure!(pool == Some(&json!("192.0.2.200-192.0.2.220,fd00::10-fd00::ff")), "the pool is {pool:?}");

    for range in [
        "192.0.2.10-192.0.2.9",
        "192.0.2.200-256",
        "192.0.2.1-fd00::1",
        "fd00::10-fd00::f",
        "fd00::/129",
        "fd00::1::2",
        "fd00:1:2",
        "1:2:3:4::5:6:7:8",
    ] {
        ensure!(generate(range).is_err(), "the flag accepts {range}");
        ensure!(render_range(range).is_err(), "the chart accepts {range}");
    }
    Ok(())
}

/// With `servicesOnly`, the chart has the objects of `vipcast manifest services`, and its pods run on the same nodes.
fn check_services_only(host: &Host, chart: &Path) -> Result<()> {
    let values = "servicesOnly=true,addressRange={192.0.2.1 - 192.0.2.9,fd00::/120},config.bgp.localAS=65000";
    let rendered = render(host, chart, values)?;
    let line = "manifest services --addressRange 192.0.2.1-192.0.2.9,fd00::/120 --bgp --bgppeers 10.77.0.1:65001 --flowSchema v1";
    let (yaml, _) = run(host, &Vec::from_iter(line.split(' ')))?;
    let mut generated = documents(&yaml)?;

    let daemon_set = generated.pop().context("no objects")?;
    for pointer in ["/metadata", "/spec/selector", AFFINITY, "/spec/template/spec/tolerations"] {
        let field = find_kind(&rendered, "DaemonSet")?.pointer(pointer);
        ensure!(field == daemon_set.pointer(pointer), "the chart's {pointer} is {field:?}");
    }
    for object in generated {
        ensure!(rendered.contains(&object), "the chart lacks {object:#}");
    }
    Ok(())
}

/// Argo CD renders the chart without the cluster. No object may then replace one of the control-plane VIP's, unless the
/// release serves that VIP.
fn check_names(host: &Host, chart: &Path) -> Result<()> {
    for values in ["addressRange=192.0.2.0/28", "metallb.namespace=lb", "staticPodVIP=192.0.2.75", "podLabels.a=b"] {
        for object in render(host, chart, values)? {
            let name = object.text_at("/metadata/name");
            ensure!(name.starts_with("vipcast-"), "with {values}, an object is named {name}");
        }
    }
    for (values, field, expected) in [
        (WITH_VIP, "/metadata/name", "kube-vip-ds"),
        ("addressRange=192.0.2.0/28,servicesOnly=false", "/metadata/name", "kube-vip-ds"),
        ("serviceAccount.create=false", "/spec/template/spec/serviceAccountName", "kube-vip"),
    ] {
        let actual = daemon_set_field(host, chart, values, field)?;
        ensure!(actual == Some(json!(expected)), "with {values}, {field} is {actual:?}");
    }
    Ok(())
}

/// Each form of the image, the socket and the listen address reaches the container.
fn check_container(host: &Host, chart: &Path) -> Result<()> {
    for (values, field, expected) in [
        ("image=lab:5000/vipcast:1", "image", "lab:5000/vipcast:1"),
        ("image.repository=lab:5000/vipcast,image.tag=20260101", "image", "lab:5000/vipcast:20260101"),
        ("config.arp.enabled=true", "env/2/value", "/run/vipcast/services.sock"),
        ("extraEnv[0].name=control_socket,extraEnv[0].value=/run/vipcast/a", "env/2/name", "prometheus_server"),
        // This is how Helm reads an unquoted `off`.
        ("config.control.http=false", "env/3/value", "off"),
    ] {
        let actual = daemon_set_field(host, chart, values, &format!("{CONTAINER}/{field}"))?;
        ensure!(actual == Some(json!(expected)), "with {values}, {field} is {actual:?}");
    }
    Ok(())
}

/// Passwords and hooks in `extraEnv` are escaped for the kubelet. Other values, and references to a Secret, are not.
fn check_escaping(host: &Host, chart: &Path) -> Result<()> {
    for (name, typed, expected) in [
        ("bgp_peerpass", "Pa$$w0rd$", "Pa$$$$w0rd$"),
        ("bgp_peerpass", "Pa$ßwort", "Pa$$ßwort"),
        ("bgp_peerpass", "${SECRET}$SECRET", "${SECRET}$SECRET"),
        ("gain_hook_body", "$(vip_nodename) $(SECRET)", "$$(vip_nodename) $(SECRET)"),
        (
            "bgp_peers",
            "10.0.0.1:1:$(SECRET), [fd00::1]:2:$(A)]:true,",
            "10.0.0.1:1:$(SECRET), [fd00::1]:2:$$(A)]:true,",
        ),
        ("bgp_peers", "$(ROUTER):1:$$\nunnumbered:$(LINK):$(AS)\n", "$(ROUTER):1:$$$$\nunnumbered:$(LINK):$(AS)\n"),
        ("bgp_peers", "unnumbered:eth0::$$/mpbgp_ipv4=$(IP)", "unnumbered:eth0::$$$$/mpbgp_ipv4=$(IP)"),
        ("vip_leasename", "$(vip_nodename)$$", "$(vip_nodename)$$"),
    ] {
        let secret = "extraEnv[0].name=SECRET,extraEnv[0].valueFrom.secretKeyRef.key=a";
        let values = format!("{secret},extraEnv[1].name={name},extraEnv[1].value={}", typed.replace(',', "\\,"));
        let variables = daemon_set_field(host, chart, &values, &format!("{CONTAINER}/env"))?.unwrap_or_default();
        let last = variables.as_array().and_then(|variables| variables.last());
        ensure!(last == Some(&json!({"name": name, "value": expected})), "{typed:?} is written as {last:?}");
    }
    Ok(())
}

/// An entry of `extraEnv` replaces the chart's own, unless it refers to that. Server-side apply refuses a duplicate.
fn check_replaced_variables(host: &Host, chart: &Path) -> Result<()> {
    let variables = |values: &str| -> Result<Vec<Value>> {
        let objects = render(host, chart, &format!("staticPodVIP=192.0.2.75{values}"))?;
        Ok(find_kind(&objects, "DaemonSet")?.items_at(&format!("{CONTAINER}/env")).to_vec())
    };
    let own = variables("")?;
    for replaced in &own {
        let name = replaced.text_at("/name");
        let mut expected = own.clone();
        expected.retain(|variable| variable != replaced);
        expected.push(json!({"name": name, "value": "other"}));
        let actual = variables(&format!(",extraEnv[0].name={name},extraEnv[0].value=other"))?;
        ensure!(actual == expected, "with {name} in extraEnv, the variables are {actual:?}");
    }
    let extended = variables(",extraEnv[0].name=vip_nodename,extraEnv[0].value=$(vip_nodename).example")?;
    ensure!(extended.starts_with(&own), "the reference has no value in {extended:?}");
    Ok(())
}

/// A change replaces the pods only if vipcast cannot reload it.
fn check_restarts(host: &Host, chart: &Path) -> Result<()> {
    let base = format!("{WITH_VIP},config.bgp.localAS=65000,addressRange=192.0.2.0/28");
    let before = daemon_set_field(host, chart, &base, "/spec/template")?;
    for (change, expected) in [
        ("keepConnectionsSeconds=300", true),
        ("config.log.level=debug,config.bgp.peers[0].address=10.0.0.1,addressRange=192.0.2.0/27", false),
        ("config.vips={192.0.2.76,fd00::1}", false),
        ("config.overrides[0].nodes=n1,config.overrides[0].bgp.routerID=10.0.0.1", false),
        ("config.overrides[0].nodes=n1,config.overrides[0].apiPort=443", true),
        ("config.vips={api.example}", true),
        ("config.vips={192.0.2.75/24}", true),
        ("config.vips={192.0.2.75/32,fd00::1/128}", false),
        ("config.bgp.localAS=65001", true),
        ("config.log.format=json", true),
        ("config.services.spread=true", true),
    ] {
        let restarts = daemon_set_field(host, chart, &format!("{base},{change}"), "/spec/template")? != before;
        ensure!(restarts == expected, "{change} restarts the pods: {restarts}");
    }
    Ok(())
}

/// The FlowSchema has a version that the cluster serves, and follows the namespace, also with kustomize.
fn check_flow_schema(host: &Host, chart: &Path) -> Result<()> {
    for (namespace, kubernetes, expected) in [
        ("lb", "1.21.14", Some("v1beta1")),
        ("lb", "1.25.0", Some("v1beta2")),
        ("lb", "1.28.7+k3s1", Some("v1beta3")),
        ("lb", "1.29.0-rc.1", Some("v1")),
        ("kube-system", "1.21.14", None),
    ] {
        let objects = render_for(host, chart, namespace, kubernetes, WITH_VIP)?;
        let schema = find_kind(&objects, "FlowSchema").ok();
        let version = schema.and_then(|schema| schema.text_at("/apiVersion").rsplit('/').next());
        ensure!(version == expected, "on {kubernetes}, the FlowSchema for {namespace} has the version {version:?}");
    }

    let disabled = render(host, chart, "rbac.flowSchema=false")?;
    ensure!(find_kind(&disabled, "FlowSchema").is_err(), "rbac.flowSchema=false has no effect");

    let overlay = host.file("overlay");
    fs::create_dir_all(&overlay)?;
    host.exec("cp", &["-rT", &docs("kustomize").display().to_string(), &overlay.join("base").display().to_string()])?;
    fs::write(overlay.join("kustomization.yaml"), "{namespace: lb, resources: [base, base/flowschema]}")?;
    let built = documents(&host.exec(paths::kubernetes("kustomize")?, &["build", &overlay.display().to_string()])?)?;
    let rendered = render_for(host, chart, "lb", "1.29.0", WITH_VIP)?;
    let spec = find_kind(&built, "FlowSchema")?.get("spec");
    ensure!(spec == find_kind(&rendered, "FlowSchema")?.get("spec"), "the overlay's FlowSchema has {spec:?}");
    Ok(())
}

/// An affinity for control-plane nodes keeps the pods off workers where they could never become ready.
fn check_affinity(host: &Host, chart: &Path) -> Result<()> {
    // A worker has no API server, so without Services it has nothing to serve.
    let without_services = format!("{WITH_VIP},config.services=null");
    expect_present(host, chart, &without_services, AFFINITY)?;
    expect_absent(host, chart, WITH_VIP, AFFINITY)?;

    // The user's own choice of nodes replaces the affinity. A selector for the platform still matches workers.
    expect_absent(host, chart, &format!("{without_services},nodeSelector.role=edge"), AFFINITY)?;
    expect_present(host, chart, &format!(r"{without_services},nodeSelector.kubernetes\.io/os=linux"), AFFINITY)
}

/// The liveness probe follows the user's fields, and never kills a pod that waits for its configuration.
fn check_liveness_probe(host: &Host, chart: &Path) -> Result<()> {
    let probe = format!("{CONTAINER}/livenessProbe");
    let command = format!("{probe}/exec");

    // A probe has one handler, so the user's replaces the built-in command. Other fields leave it in place.
    expect_absent(host, chart, "livenessProbe.httpGet.port=2112", &command)?;
    expect_present(host, chart, "livenessProbe.periodSeconds=5", &command)?;

    // With a provider, start-up waits for the Node's annotations before it opens the control socket.
    expect_absent(host, chart, "config.provider.annotations=example.com", &probe)?;
    expect_present(host, chart, WITH_VIP, &probe)
}

fn expect_present(host: &Host, chart: &Path, values: &str, pointer: &str) -> Result<()> {
    ensure!(daemon_set_field(host, chart, values, pointer)?.is_some(), "with {values}, {pointer} is missing");
    Ok(())
}

fn expect_absent(host: &Host, chart: &Path, values: &str, pointer: &str) -> Result<()> {
    let actual = daemon_set_field(host, chart, values, pointer)?;
    ensure!(actual.is_none(), "with {values}, {pointer} is {actual:?}");
    Ok(())
}

/// Renders the chart, and returns the DaemonSet's field at this JSON pointer.
fn daemon_set_field(host: &Host, chart: &Path, values: &str, pointer: &str) -> Result<Option<Value>> {
    let objects = render(host, chart, values)?;
    Ok(find_kind(&objects, "DaemonSet")?.pointer(pointer).cloned())
}

/// The PodMonitor scrapes the port that vipcast listens on, and Helm leaves the rules' own templates alone.
fn check_monitoring(host: &Host, chart: &Path) -> Result<()> {
    // Pods for Services alone leave the default port to the control plane, unless a probe relies on it.
    for (values, port) in [
        ("config.arp.enabled=true", 2113),
        (WITH_VIP, 2112),
        ("livenessProbe.httpGet.port=2112", 2112),
        ("staticPodVIP=192.0.2.75", 2113),
        ("config.control.http=[::]:9100", 9100),
    ] {
        let objects = render(host, chart, &format!("podMonitor.enabled=true,prometheusRule.enabled=true,{values}"))?;
        let name = find_kind(&objects, "PodMonitor")?.pointer("/spec/podMetricsEndpoints/0/port");
        let ports = find_kind(&objects, "DaemonSet")?.pointer(&format!("{CONTAINER}/ports"));
        ensure!(
            ports == Some(&json!([{"name": name, "containerPort": port}])),
            "with {values}, the ports are {ports:?}"
        );

        let rules = find_kind(&objects, "PrometheusRule")?.get("spec");
        ensure!(rules == documents(RULES)?.first(), "the PrometheusRule differs from docs/alerts.yaml: {rules:?}");
    }
    Ok(())
}

/// vipcast accepts the chart's configuration for MetalLB's objects.
fn check_metallb(host: &Host, chart: &Path) -> Result<()> {
    let objects = render(host, chart, "metallb.namespace=metallb-system")?;
    let (generated_yaml, _) = run(host, &["manifest", "rbac", "--metallbNamespace", "metallb-system"])?;
    let generated_objects = documents(&generated_yaml)?;

    // The chart's configuration file must have the same effect as the flag.
    let config = find_kind(&objects, "ConfigMap")?.pointer("/data/config.yaml").and_then(Value::as_str);
    let file = host.file("chart-config.yaml");
    fs::write(&file, config.context("no config.yaml")?)?;
    let (yaml_from_file, _) = run(host, &["manifest", "rbac", "--config-file", &file.display().to_string()])?;
    ensure!(
        documents(&yaml_from_file)? == generated_objects,
        "the chart's configuration does not select MetalLB's objects"
    );
    Ok(())
}

/// The chart renders as a dependency, which adds the values `enabled` and `global`.
fn check_subchart(host: &Host, chart: &Path) -> Result<()> {
    let parent = host.file("parent-chart");
    fs::create_dir_all(parent.join("charts"))?;
    host.exec("cp", &["-rT", &chart.display().to_string(), &parent.join("charts/vipcast").display().to_string()])?;
    let dependency = json!({"name": "vipcast", "version": "*", "condition": "vipcast.enabled"});
    let metadata = json!({"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": [dependency]});
    fs::write(parent.join("Chart.yaml"), metadata.to_string())?;

    let objects = render(host, &parent, "vipcast.enabled=true,global.any=value")?;
    find_kind(&objects, "DaemonSet")?;
    Ok(())
}
