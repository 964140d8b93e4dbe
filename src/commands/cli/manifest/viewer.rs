//! `manifest viewer`: the permissions that `vipcast status --cluster` uses, for a person or a monitoring job.

use clap::{Arg, ArgAction, ArgMatches, Command as Clap};
use serde_json::{Value, json};

use super::yaml;
use crate::settings::is_dns_subdomain;

pub(in crate::commands::cli) const NAME: &str = "viewer";
/// The name of every generated object, and of the default group.
const OBJECT: &str = "vipcast-viewer";
const RBAC: &str = "rbac.authorization.k8s.io";
const NAMESPACE: &str = "kube-system";

pub(super) fn command() -> Clap {
    let arg = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(value).help(help)
    };
    let names = |text: &str| {
        let is_valid = text.splitn(2, '/').all(is_dns_subdomain);
        is_valid.then(|| text.to_owned()).ok_or("expected a Kubernetes name of a-z, 0-9, - and .")
    };
    Clap::new(NAME).about("Generate the RBAC rules for `vipcast status --cluster`").args([
        arg("user", "NAME", "user to bind the rules to").action(ArgAction::Append),
        arg("group", "NAME", "group to bind the rules to [default: vipcast-viewer, without --user]").action(ArgAction::Append),
        arg("namespace", "NAME", "namespace of vipcast's pods and Leases").short('n').value_parser(names).default_value(NAMESPACE),
        arg("servicesPool", "[NAMESPACE/]NAME", "ConfigMap with the address pools").value_parser(names).default_value("kubevip"),
        Arg::new("proxy").long("proxy").action(ArgAction::SetTrue).help(
            "also allow reaching the nodes through the API server; this permits GET requests to every pod in the namespace",
        ),
    ])
}

/// The YAML documents.
pub(in crate::commands::cli) fn generate(matches: &ArgMatches) -> String {
    let text = |name| matches.get_one::<String>(name).map_or("", String::as_str);
    let subject = |kind: &str, name: &str| json!({"apiGroup": RBAC, "kind": kind, "name": name});
    let given = |(flag, kind): (&str, &'static str)| {
        matches.get_many::<String>(flag).into_iter().flatten().map(move |name| subject(kind, name))
    };
    let mut subjects: Vec<Value> = [("user", "User"), ("group", "Group")].into_iter().flat_map(given).collect();
    if subjects.is_empty() {
        subjects.push(subject("Group", OBJECT));
    }
    let rule = |group: &str, resource: &str, verb: &str| json!({"apiGroups": [group], "resources": [resource], "verbs": [verb]});
    let mut own = vec![rule("coordination.k8s.io", "leases", "list"), rule("", "pods", "list")];
    if matches.get_flag("proxy") {
        own.push(rule("", "pods/proxy", "get"));
    }
    let (pool_namespace, pool) = text("servicesPool").split_once('/').unwrap_or((NAMESPACE, text("servicesPool")));
    let pool = json!({"apiGroups": [""], "resourceNames": [pool], "resources": ["configmaps"], "verbs": ["get"]});
    let roles = [
        ("ClusterRole", json!({"name": OBJECT}), vec![rule("", "services", "list")]),
        ("Role", json!({"name": OBJECT, "namespace": text("namespace")}), own),
        ("Role", json!({"name": format!("{OBJECT}-pool"), "namespace": pool_namespace}), vec![pool]),
    ];
    let version = format!("{RBAC}/v1");
    let mut documents = Vec::new();
    for (kind, metadata, rules) in roles {
        let role = json!({"apiVersion": version, "kind": kind, "metadata": metadata, "rules": rules});
        let binding = json!({
            "apiVersion": version,
            "kind": format!("{kind}Binding"),
            "metadata": metadata,
            "roleRef": {"apiGroup": RBAC, "kind": kind, "name": metadata.get("name")},
            "subjects": subjects,
        });
        documents.extend([yaml::document(&role), yaml::document(&binding)]);
    }
    documents.join("---\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxy_is_granted_only_on_request() {
        let of = |args: &[&str]| generate(&command().get_matches_from([NAME].iter().chain(args)));
        let plain = of(&[]);
        let full = of(&["--proxy", "--user", "ann", "-n", "lb", "--servicesPool", "net/pool"]);
        let parts = ["pods/proxy", "kind: User\n  name: ann", "namespace: lb", "namespace: net", "- pool"];
        assert_eq!(parts.map(|part| (plain.contains(part), full.contains(part))), [(false, true); 5], "{full}");
        assert!(plain.contains("kind: Group\n  name: vipcast-viewer") && !full.contains("kind: Group"), "{plain}");
    }
}
