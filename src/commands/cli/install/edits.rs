//! Carries the edits of an installed pod over to a newly generated one. Pure.
//!
//! An edit is whatever differs from the `base`, which is the pod that the generator makes of the installed options.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};

use super::options::Options;
use super::pod::{Mount, Pod, items_at, set_at, text_at};
use vipcast_settings::Command;
use vipcast_settings::options::{CONFIG_FILE, NODE_NAME};

const CAPABILITIES: &str = "/securityContext/capabilities";
const GRACE_PERIOD: &str = "terminationGracePeriodSeconds";

/// The `installed` pod with the differences between `base` and `generated`. `options` are those of `generated`.
pub(super) fn carry_over(base: &Pod, installed: &Pod, generated: &Pod, options: &Options) -> Pod {
    let merge_part = |part: fn(&Pod) -> &Value| {
        merge(Some(part(base)), Some(part(installed)), Some(part(generated))).unwrap_or_default()
    };
    let mut pod = Pod { frame: merge_part(|pod| &pod.frame), container: merge_part(|pod| &pod.container) };

    // A mount and its volume belong together, and the generator's names for them change.
    set_at(&mut pod.frame, "/spec", "volumes", installed.frame.pointer("/spec/volumes").cloned());
    set_at(&mut pod.container, "", "volumeMounts", installed.container.get("volumeMounts").cloned());
    update_mounts(&mut pod, base, generated);

    let program = installed.container.pointer("/command/0");
    set_at(&mut pod.container, "", "command", program.map(|program| json!([program])));
    for key in ["args", "env"] {
        set_at(&mut pod.container, "", key, generated.container.get(key).cloned());
    }
    if options.get(&CONFIG_FILE).is_some() {
        provide_for_file(&mut pod, generated);
    }

    // The kubelet rejects this combination.
    let is_privileged = pod.container.pointer("/securityContext/privileged") == Some(&json!(true));
    let added = items_at(&pod.container, &format!("{CAPABILITIES}/add"));
    if is_privileged || added.contains(&json!("CAP_SYS_ADMIN")) {
        set_at(&mut pod.container, "/securityContext", "allowPrivilegeEscalation", None);
    }
    pod
}

/// Adds to a generated container what the generator leaves out: the subcommand, a fixed node name and other variables.
pub(super) fn complete(generated: &mut Pod, options: &Options) {
    if options.command == Command::Start
        && let Some(subcommand) = generated.container.pointer_mut("/args/0")
    {
        *subcommand = json!("start");
    }

    let mut variables = items_at(&generated.container, "/env").to_vec();
    let is_node_name = |variable: &Value| NODE_NAME.variables.contains(&text_at(variable, "/name"));
    if let Some(name) = options.get(&NODE_NAME)
        && let Some(variable) = variables.iter_mut().find(|variable| is_node_name(variable))
    {
        set_at(variable, "", "valueFrom", None);
        set_at(variable, "", "value", Some(json!(name)));
    }
    // These come last, because they may refer to the others.
    let kept = &options.kept_variables;
    variables.retain(|variable| kept.iter().all(|other| other.get("name") != variable.get("name")));
    variables.extend_from_slice(kept);
    set_at(&mut generated.container, "", "env", Some(variables.into()));
}

/// A three-way merge in which the installed value wins a conflict. `None` is an absent field.
fn merge(base: Option<&Value>, installed: Option<&Value>, generated: Option<&Value>) -> Option<Value> {
    if base == generated {
        return installed.cloned();
    }
    // kube-vip's generator writes `resources: {}`.
    if installed == base || (base.is_none() && installed == Some(&json!({}))) {
        return generated.cloned();
    }
    match (base, installed?, generated) {
        (Some(Value::Object(base)), Value::Object(installed), Some(Value::Object(generated))) => {
            let keys: BTreeSet<&String> = installed.keys().chain(generated.keys()).collect();
            let fields = keys.into_iter().filter_map(|key| {
                let field = merge(base.get(key), installed.get(key), generated.get(key))?;
                Some((key.clone(), field))
            });
            Some(Value::Object(fields.collect()))
        }
        (Some(Value::Array(base)), Value::Array(installed), Some(Value::Array(generated))) => {
            let kept = installed.iter().filter(|item| generated.contains(item) || !base.contains(item));
            let added = generated.iter().filter(|item| !base.contains(item) && !installed.contains(item));
            Some(kept.chain(added).cloned().collect())
        }
        (_, installed, _) => Some(installed.clone()),
    }
}

/// The base was generated from the same configuration file, so it does not show what an edit of that file requires.
fn provide_for_file(pod: &mut Pod, generated: &Pod) {
    let pointer = format!("{CAPABILITIES}/add");
    let mut capabilities = items_at(&pod.container, &pointer).to_vec();
    for capability in items_at(&generated.container, &pointer) {
        if !capabilities.contains(capability) {
            capabilities.push(capability.clone());
        }
    }
    set_at(&mut pod.container, CAPABILITIES, "add", Some(capabilities.into()));

    let seconds = |pod: &Pod| pod.frame.get("spec")?.get(GRACE_PERIOD)?.as_u64();
    let longest = seconds(pod).max(seconds(generated));
    set_at(&mut pod.frame, "/spec", GRACE_PERIOD, longest.map(Value::from));
}

/// Removes the mounts that only the previous options needed, and adds those that the pod lacks.
fn update_mounts(pod: &mut Pod, base: &Pod, generated: &Pod) {
    let has = |pod: &Pod, wanted: Mount<'_>| {
        pod.mounts().iter().any(|mount| mount.path() == wanted.path() && mount.source() == wanted.source())
    };
    for mount in base.mounts() {
        if has(pod, mount) && !has(generated, mount) {
            remove_mount(pod, mount.path());
        }
    }
    for mount in generated.mounts() {
        let is_provided = pod.host_path(mount.path()).is_some_and(|source| source == mount.source());
        let is_edited = has(base, mount) && pod.mounts().iter().any(|other| other.path() == mount.path());
        if !is_provided && !is_edited {
            remove_mount(pod, mount.path());
            add_mount(pod, mount);
        }
    }
}

/// Also removes the volume, unless a container still uses it.
fn remove_mount(pod: &mut Pod, path: &Path) {
    let mut mounts = items_at(&pod.container, "/volumeMounts").to_vec();
    let Some(index) = mounts.iter().position(|mount| Path::new(text_at(mount, "/mountPath")) == path) else { return };
    let removed = mounts.remove(index);
    set_at(&mut pod.container, "", "volumeMounts", Some(mounts.into()));

    let has_name = |item: &Value| item.get("name") == removed.get("name");
    let others = ["/spec/containers", "/spec/initContainers"].into_iter().flat_map(|list| items_at(&pod.frame, list));
    if !others.chain([&pod.container]).any(|container| items_at(container, "/volumeMounts").iter().any(has_name)) {
        let mut volumes = items_at(&pod.frame, "/spec/volumes").to_vec();
        volumes.retain(|volume| !has_name(volume));
        set_at(&mut pod.frame, "/spec", "volumes", Some(volumes.into()));
    }
}

fn add_mount(pod: &mut Pod, Mount { mount, volume }: Mount<'_>) {
    let mut volumes = items_at(&pod.frame, "/spec/volumes").to_vec();
    let mut mounts = items_at(&pod.container, "/volumeMounts").to_vec();
    let mut name = text_at(volume, "/name").to_owned();
    while volumes.iter().any(|other| text_at(other, "/name") == name) {
        name.push_str("-2");
    }
    for (list, item) in [(&mut volumes, volume), (&mut mounts, mount)] {
        let mut item = item.clone();
        set_at(&mut item, "", "name", Some(json!(name)));
        list.push(item);
    }
    set_at(&mut pod.frame, "/spec", "volumes", Some(volumes.into()));
    set_at(&mut pod.container, "", "volumeMounts", Some(mounts.into()));
}
