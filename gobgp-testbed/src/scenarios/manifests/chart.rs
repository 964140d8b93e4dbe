//! Renders the Helm chart with different values.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{documents, run};
use crate::host::Host;
use crate::parts::prometheus::RULES;
use crate::paths;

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
    let chart = chart.display().to_string();
    let args = ["template", "vipcast", &chart, "--namespace", "kube-system", "--set", values];
    let mut objects = documents(&host.exec(paths::cached("helm")?, &args)?)?;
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
    host.exec(paths::cached("helm")?, &["lint", "--strict", &chart.display().to_string()])?;

    check_defaults(host, &chart, base)?;
    check_invalid_values(host, &chart)?;
    check_pool_permissions(host, &chart)?;
    check_affinity(host, &chart)?;
    check_liveness_probe(host, &chart)?;
    check_monitoring(host, &chart)?;
    check_metallb(host, &chart)?;
    check_subchart(host, &chart)
}

/// With default values, the chart renders the same objects as kustomize.
fn check_defaults(host: &Host, chart: &Path, base: &[Value]) -> Result<()> {
    // The base has no liveness probe, because it cannot tell whether its configuration file will delay start-up.
    let defaults = render(host, chart, "livenessProbe.enabled=false")?;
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

/// vipcast may read the default pool, and one that only an override names.
fn check_pool_permissions(host: &Host, chart: &Path) -> Result<()> {
    let objects = render(host, chart, "config.overrides[0].nodes=n1,config.overrides[0].services.pool=lb/edge")?;
    let rules = cluster_rules(&objects)?;
    let pools = json!(["kubevip", "edge"]);
    ensure!(rules.iter().any(|rule| rule.get("resourceNames") == Some(&pools)), "no rule for both pools: {rules:?}");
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
    // Beside static pods, which have the default port, the chart's pods use the next one.
    for (values, port) in [("staticPodVIP=192.0.2.75", 2113), ("config.control.http=[::]:9100", 9100)] {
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

/// The chart grants what `vipcast manifest rbac` does for MetalLB's objects, and vipcast accepts its configuration.
fn check_metallb(host: &Host, chart: &Path) -> Result<()> {
    let objects = render(host, chart, "metallb.namespace=metallb-system")?;
    let (generated_yaml, _) = run(host, &["manifest", "rbac", "--metallbNamespace", "metallb-system"])?;
    let generated_objects = documents(&generated_yaml)?;
    for kind in ["Role", "RoleBinding"] {
        ensure!(
            find_kind(&objects, kind)? == find_kind(&generated_objects, kind)?,
            "the chart's {kind} differs from the generated one"
        );
    }

    let chart_rules = cluster_rules(&objects)?;
    let mut missing_rules = cluster_rules(&generated_objects)?;
    missing_rules.iter_mut().try_for_each(allow_node_labeling)?;
    missing_rules.retain(|rule| !chart_rules.contains(rule));
    ensure!(missing_rules.is_empty(), "the chart's ClusterRole lacks {missing_rules:?}");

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

/// Adds `patch` to the rule for Nodes. The chart always grants it, and `manifest rbac` only with
/// `--enableNodeLabeling`.
fn allow_node_labeling(rule: &mut Value) -> Result<()> {
    if rule.get("resources") == Some(&json!(["nodes"])) {
        let verbs = rule.get_mut("verbs").and_then(Value::as_array_mut).context("no verbs")?;
        verbs.push(json!("patch"));
    }
    Ok(())
}

fn cluster_rules(objects: &[Value]) -> Result<Vec<Value>> {
    let role = find_kind(objects, "ClusterRole")?;
    role.get("rules").and_then(Value::as_array).cloned().context("no rules")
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
