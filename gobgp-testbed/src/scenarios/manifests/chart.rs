//! Renders the Helm chart with different values.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{documents, run};
use crate::host::Host;
use crate::parts::prometheus::RULES;
use crate::paths;

const CONTAINER: &str = "/spec/template/spec/containers/0";
const AFFINITY: &str = "/spec/template/spec/affinity";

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

    let defaults = render(host, &chart, "livenessProbe.enabled=false")?;
    for kind in ["DaemonSet", "ServiceAccount", "ClusterRole", "ClusterRoleBinding"] {
        let rendered = find_kind(&defaults, kind)?;
        ensure!(rendered == find_kind(base, kind)?, "the chart's {kind} differs from that of kustomize: {rendered:#}");
    }

    // Invalid values fail with an error that contains this text.
    for (values, expected) in [
        ("config.vipz[0]=192.0.2.75", "additional properties 'vipz' not allowed"),
        ("config.vips={192.0.2.75},staticPodVIP=192.0.2.75", "remove config.vips"),
        ("podMonitor.enabled=true,config.control.http=off", "needs a port to scrape"),
        ("podMonitor.enabled=true,config.control.http=127.0.0.1:2112", "cannot scrape a loopback address"),
        ("podMonitor.enabled=true,extraEnv[0].name=prometheus_server", "set config.control.http instead"),
    ] {
        let error = render(host, &chart, values).err().with_context(|| format!("Helm accepted {values}"))?;
        ensure!(error.to_string().contains(expected), "unexpected error for {values}: {error}");
    }

    // A pool that only an override names is readable too.
    let objects = render(host, &chart, "config.overrides[0].nodes=n1,config.overrides[0].services.pool=lb/edge")?;
    let rules = cluster_rules(&objects)?;
    let pools = json!(["kubevip", "edge"]);
    ensure!(rules.iter().any(|rule| rule.get("resourceNames") == Some(&pools)), "no rule for both pools: {rules:?}");

    check_scheduling(host, &chart)?;
    check_monitoring(host, &chart)?;
    check_metallb(host, &chart)?;
    check_subchart(host, &chart)
}

/// No pod is scheduled where it could never become ready, and no probe kills one that waits for its configuration.
fn check_scheduling(host: &Host, chart: &Path) -> Result<()> {
    let liveness = format!("{CONTAINER}/livenessProbe");
    let liveness_command = format!("{liveness}/exec");
    let expect_present = |values: &str, field: &str| {
        ensure!(daemon_set_field(host, chart, values, field)?.is_some(), "with {values}, {field} is missing");
        Ok(())
    };
    let expect_absent = |values: &str, field: &str| {
        let actual = daemon_set_field(host, chart, values, field)?;
        ensure!(actual.is_none(), "with {values}, {field} is {actual:?}");
        Ok(())
    };

    expect_present("livenessProbe.periodSeconds=5", &liveness_command)?;
    expect_absent("livenessProbe.httpGet.port=2112", &liveness_command)?;

    expect_present(r"config.vips={192.0.2.75},config.services=null,nodeSelector.kubernetes\.io/os=linux", AFFINITY)?;
    expect_present("config.vips={192.0.2.75},config.services=null", AFFINITY)?;
    expect_absent("config.vips={192.0.2.75},config.services=null,nodeSelector.role=edge", AFFINITY)?;
    expect_absent("config.vips={192.0.2.75}", AFFINITY)?;

    expect_present("config.vips={192.0.2.75}", &liveness)?;
    expect_absent("config.provider.annotations=example.com", &liveness)
}

/// Renders the chart, and returns the DaemonSet's field at this JSON pointer.
fn daemon_set_field(host: &Host, chart: &Path, values: &str, pointer: &str) -> Result<Option<Value>> {
    let objects = render(host, chart, values)?;
    Ok(find_kind(&objects, "DaemonSet")?.pointer(pointer).cloned())
}

/// The PodMonitor scrapes the port that vipcast listens on, and Helm leaves the rules' own templates alone.
fn check_monitoring(host: &Host, chart: &Path) -> Result<()> {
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
    let (generated, _) = run(host, &["manifest", "rbac", "--metallbNamespace", "metallb-system"])?;
    let generated = documents(&generated)?;
    for kind in ["Role", "RoleBinding"] {
        ensure!(
            find_kind(&objects, kind)? == find_kind(&generated, kind)?,
            "the chart's {kind} differs from the generated one"
        );
    }

    let chart_rules = cluster_rules(&objects)?;
    let mut missing = cluster_rules(&generated)?;
    missing.iter_mut().try_for_each(allow_node_labeling)?;
    missing.retain(|rule| !chart_rules.contains(rule));
    ensure!(missing.is_empty(), "the chart's ClusterRole lacks {missing:?}");

    let config = find_kind(&objects, "ConfigMap")?.pointer("/data/config.yaml").and_then(Value::as_str);
    let file = host.file("chart-config.yaml");
    fs::write(&file, config.context("no config.yaml")?)?;
    let (from_file, _) = run(host, &["manifest", "rbac", "--config-file", &file.display().to_string()])?;
    ensure!(documents(&from_file)? == generated, "the chart's configuration does not select MetalLB's objects");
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
