//! `manifest viewer`: the permissions that `vipcast status --cluster` uses, for a person or a monitoring job.

use clap::{Arg, ArgAction, ArgMatches, Command as Clap};
use serde_json::{Value, json};

use super::yaml;
use crate::settings::is_dns_subdomain;

pub(in crate::commands::cli) const NAME: &str = "viewer";
/// The name of every generated object, and of the default group.
const OBJECT_NAME: &str = "vipcast-viewer";
const RBAC: &str = "rbac.authorization.k8s.io";
const NAMESPACE: &str = "kube-system";

pub(super) fn command() -> Clap {
    let user = value_arg("user", "NAME", "user to bind the rules to");
    let group = value_arg("group", "NAME", "group to bind the rules to [default: vipcast-viewer, without --user]");
    let namespace = value_arg("namespace", "NAME", "namespace of vipcast's pods and Leases");
    let pool = value_arg("servicesPool", "[NAMESPACE/]NAME", "ConfigMap with the address pools");
    let proxy = Arg::new("proxy").long("proxy").help(
        "also allow reaching the nodes through the API server; this permits GET requests to every pod in the namespace",
    );
    Clap::new(NAME).about("Generate the RBAC rules for `vipcast status --cluster`").args([
        user.action(ArgAction::Append),
        group.action(ArgAction::Append),
        namespace.short('n').value_parser(parse_name).default_value(NAMESPACE),
        pool.value_parser(parse_name).default_value("kubevip"),
        proxy.action(ArgAction::SetTrue),
    ])
}

fn value_arg(name: &'static str, value_name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value_name).help(help)
}

/// Accepts `NAME` and `NAMESPACE/NAME`.
fn parse_name(text: &str) -> Result<String, &'static str> {
    if !text.splitn(2, '/').all(is_dns_subdomain) {
        return Err("expected a Kubernetes name of a-z, 0-9, - and .");
    }
    Ok(text.to_owned())
}

/// The YAML documents.
pub(in crate::commands::cli) fn generate(matches: &ArgMatches) -> String {
    let subjects = subjects(matches);
    let mut documents = Vec::new();
    for role in roles(matches) {
        documents.push(yaml::document(&role.object()));
        documents.push(yaml::document(&role.binding(&subjects)));
    }
    documents.join("---\n")
}

fn subjects(matches: &ArgMatches) -> Vec<Value> {
    let values_of = |flag| matches.get_many::<String>(flag).into_iter().flatten();
    let mut subjects: Vec<Value> = values_of("user").map(|name| subject("User", name)).collect();
    subjects.extend(values_of("group").map(|name| subject("Group", name)));
    if subjects.is_empty() {
        subjects.push(subject("Group", OBJECT_NAME));
    }
    subjects
}

fn subject(kind: &str, name: &str) -> Value {
    json!({"apiGroup": RBAC, "kind": kind, "name": name})
}

/// A Role or a ClusterRole.
struct Role {
    kind: &'static str,
    metadata: Value,
    rules: Vec<Value>,
}

impl Role {
    fn object(&self) -> Value {
        json!({"apiVersion": format!("{RBAC}/v1"), "kind": self.kind, "metadata": self.metadata, "rules": self.rules})
    }

    fn binding(&self, subjects: &[Value]) -> Value {
        json!({
            "apiVersion": format!("{RBAC}/v1"),
            "kind": format!("{}Binding", self.kind),
            "metadata": self.metadata,
            "roleRef": {"apiGroup": RBAC, "kind": self.kind, "name": self.metadata.get("name")},
            "subjects": subjects,
        })
    }
}

/// The roles for all Services, for vipcast's namespace and for the pool.
fn roles(matches: &ArgMatches) -> [Role; 3] {
    let text = |name| matches.get_one::<String>(name).map_or("", String::as_str);
    let mut namespace_rules = vec![rule("coordination.k8s.io", "leases", "list"), rule("", "pods", "list")];
    if matches.get_flag("proxy") {
        namespace_rules.push(rule("", "pods/proxy", "get"));
    }

    let pool = text("servicesPool");
    let (pool_namespace, pool_name) = pool.split_once('/').unwrap_or((NAMESPACE, pool));
    let pool_rule =
        json!({"apiGroups": [""], "resourceNames": [pool_name], "resources": ["configmaps"], "verbs": ["get"]});
    let pool_metadata = json!({"name": format!("{OBJECT_NAME}-pool"), "namespace": pool_namespace});
    let cluster_rules = vec![rule("", "services", "list"), rule("metallb.io", "ipaddresspools", "list")];
    [
        Role { kind: "ClusterRole", metadata: json!({"name": OBJECT_NAME}), rules: cluster_rules },
        Role {
            kind: "Role",
            metadata: json!({"name": OBJECT_NAME, "namespace": text("namespace")}),
            rules: namespace_rules,
        },
        Role { kind: "Role", metadata: pool_metadata, rules: vec![pool_rule] },
    ]
}

fn rule(group: &str, resource: &str, verb: &str) -> Value {
    json!({"apiGroups": [group], "resources": [resource], "verbs": [verb]})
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
