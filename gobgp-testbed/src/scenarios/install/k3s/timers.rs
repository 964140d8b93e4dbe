//! Which timers docs/examples/k3s.sh gives the pods.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::host::{Host, capture};
use crate::json::Lookup as _;
use crate::paths;
use crate::support::manifests::{documents, first_document};
use crate::support::markdown::blocks;

/// The variables of the lease duration, the renew deadline, the retry period and the heartbeat interval.
const VARIABLES: [&str; 4] = ["vip_leaseduration", "vip_renewdeadline", "vip_retryperiod", "vip_heartbeat_interval"];
const DEFAULTS: &str = "5 3 1 -";
const SLOW_DISK: &str = "15 10 2 100";
/// The manifest leaves the timers to the configuration file.
const UNSET: &str = "- - - -";

const FILES: [(&str, &str); 4] = [
    ("plain.yaml", "apiVersion: vipcast.io/v1alpha1\nkind: Config\n# election: {leaseDurationSeconds: 7}\n"),
    ("lease.yaml", "apiVersion: vipcast.io/v1alpha1\nkind: Config\nelection: {leaseDurationSeconds: 7}\n"),
    ("heartbeat.yaml", "apiVersion: vipcast.io/v1alpha1\nkind: Config\nelection: {heartbeatMilliseconds: 0}\n"),
    ("kube-vip.json", r#"{"retryPeriod": 1}"#),
];

/// Each command, in which `k3s` stands for the script, and the values of [`VARIABLES`] in its manifest.
const CASES: [(&str, &str); 19] = [
    ("k3s", SLOW_DISK),
    ("k3s --leaseName other --heartbeatPort 7500", SLOW_DISK),
    ("vip_leaseduration= k3s", SLOW_DISK),
    ("k3s --leaseDuration 8 --leaseRenewDuration 6 --leaseRetry 2", "8 6 2 -"),
    // Beside 15, 10 and 2, each of these values would be invalid.
    ("k3s --leaseDuration 5", DEFAULTS),
    ("k3s --leaseDuration=6", "6 3 1 -"),
    ("k3s --leaseRenewDuration 2", "5 2 1 -"),
    ("vip_leaseduration=4 k3s", "4 3 1 -"),
    ("vip_renewdeadline=2 k3s", "5 2 1 -"),
    ("k3s --leaseRetry=2", "5 3 2 -"),
    ("vip_retryperiod=2 k3s", "5 3 2 -"),
    ("k3s --heartbeatInterval 200", "15 10 2 200"),
    ("vip_heartbeat_interval=50 k3s", "15 10 2 50"),
    // Without heartbeats, the long lease would triple the outage after a power loss.
    ("k3s --heartbeatInterval=0", "5 3 1 0"),
    ("k3s --config-file $PWD/plain.yaml", SLOW_DISK),
    ("k3s --config-file $PWD/lease.yaml", UNSET),
    ("k3s --config-file=$PWD/heartbeat.yaml", UNSET),
    ("config_file=$PWD/kube-vip.json k3s", UNSET),
    ("k3s --config-file $PWD/only-on-the-nodes.yaml", UNSET),
];

/// The script sets the timers for slow disks only if the user has none. Talos keeps the defaults.
pub(crate) fn expect_user_timers_to_win(host: &Host) -> Result<()> {
    let dir = host.file("k3s-timers");
    fs::create_dir_all(&dir)?;
    for (name, content) in FILES {
        fs::write(dir.join(name), content)?;
    }
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    shell(host, &dir, &format!("ln -sfn {} docs", docs.display()))?;

    for (command, expected) in CASES {
        let script = command.replacen("k3s", "vipAddress=192.168.0.75 vipInterface=ens192 sh docs/examples/k3s.sh", 1);
        let actual = timers(&shell(host, &dir, &script)?)?;
        ensure!(actual == expected, "{command:?} gives the timers {actual}, not {expected}");
    }

    let talos = blocks("docs/install/other-platforms.md", "Talos", "sh")?;
    let generate = talos.first().context("the guide has no commands for Talos")?.replace("REGISTRY", "registry.test");
    let patch = first_document(&shell(host, &dir, &format!("talosctl() {{ cat vipcast.yaml; }}\n{generate}"))?)?;
    let actual = timers(patch.text_at("/cluster/inlineManifests/0/contents"))?;
    ensure!(actual == DEFAULTS, "Talos gets the timers {actual}");
    Ok(())
}

fn shell(host: &Host, dir: &Path, script: &str) -> Result<String> {
    let program = paths::vipcast()?;
    let programs = program.parent().context("the program has no parent directory")?;
    let mut command = host.command("/bin/sh");
    command.args(["-c", script]).current_dir(dir).env_clear();
    capture(command.env("PATH", format!("{}:{}", programs.display(), paths::SYSTEM_PATH)))
}

/// The values of [`VARIABLES`] in the script's output, with a dash for each that is missing.
fn timers(yaml: &str) -> Result<String> {
    let daemon_set = documents(yaml)?.pop().context("the script has printed nothing")?;
    let environment = daemon_set.items_at("/spec/template/spec/containers/0/env");
    let value_of = |name| {
        let variable = environment.iter().find(|variable| variable.text_at("/name") == name);
        variable.and_then(|variable| variable.get("value")).and_then(Value::as_str).unwrap_or("-")
    };
    Ok(VARIABLES.map(value_of).join(" "))
}
