//! `manifest viewer`: the permissions that `vipcast status --cluster` uses, for a person or a monitoring job.

use clap::{Arg, ArgAction, ArgMatches, Command as Clap};
use serde_json::{Value, json};

use super::yaml;
use vipcast_settings::{PoolName, is_dns_subdomain};

pub(in crate::commands::cli) const NAME: &str = "viewer";
/// The name of every generated object, and of the default group.
const OBJECT_NAME: &str = "vipcast-viewer";
const RBAC: &str = "rbac.authorization.k8s.io";
/// The API group of pods, Services and ConfigMaps.
const CORE: &str = "";
/// The default namespace of vipcast.
const DEFAULT_NAMESPACE: &str = "kube-system";
/// The pool ConfigMap of kube-vip-cloud-provider.
const DEFAULT_POOL: &str = "kubevip";

/// The flags.
const USER: &str = "user";
const GROUP: &str = "group";
const NAMESPACE: &str = "namespace";
const POOL: &str = "servicesPool";
const PROXY: &str = "proxy";

pub(super) fn command() -> Clap {
    let user = value_arg(USER, "NAME", "user to bind the rules to");
    let group = value_arg(GROUP, "NAME", "group to bind the rules to [default: vipcast-viewer, without --user]");
    let namespace = value_arg(NAMESPACE, "NAME", "namespace of vipcast's pods and Leases");
    let pool = value_arg(POOL, "[NAMESPACE/]NAME", "ConfigMap with the address pools");
    let proxy = Arg::new(PROXY).long(PROXY).help(
        "also allow reaching the nodes through the API server; this permits GET requests to every pod in the namespace",
    );
    Clap::new(NAME).about("Generate the RBAC rules for `vipcast status --cluster`").args([
        user.action(ArgAction::Append),
        group.action(ArgAction::Append),
        namespace.short('n').value_parser(parse_name).default_value(DEFAULT_NAMESPACE),
        pool.value_parser(parse_name).default_value(DEFAULT_POOL),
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
    for role in [cluster_role(), namespace_role(matches), pool_role(matches)] {
        documents.push(yaml::document(&role.object()));
        documents.push(yaml::document(&role.binding(&subjects)));
    }
    documents.join("---\n")
}

/// The users and groups to which the roles are bound.
fn subjects(matches: &ArgMatches) -> Vec<Value> {
    let mut subjects = Vec::new();
    for (flag, kind) in [(USER, "User"), (GROUP, "Group")] {
        let names = matches.get_many::<String>(flag).into_iter().flatten();
        subjects.extend(names.map(|name| subject(kind, name)));
    }
    if subjects.is_empty() {
        subjects.push(subject("Group", OBJECT_NAME));
    }
    subjects
}

fn subject(kind: &str, name: &str) -> Value {
    json!({"apiGroup": RBAC, "kind": kind, "name": name})
}

/// A Role or a ClusterRole. Its binding has the same name.
struct Role {
    name: String,
    /// `None` for a ClusterRole.
    namespace: Option<String>,
    rules: Vec<Value>,
}

impl Role {
    const fn kind(&self) -> &'static str {
        if self.namespace.is_some() { "Role" } else { "ClusterRole" }
    }

    fn metadata(&self) -> Value {
        match &self.namespace {
            Some(namespace) => json!({"name": self.name, "namespace": namespace}),
            None => json!({"name": self.name}),
        }
    }

    fn object(&self) -> Value {
        json!({
            "apiVersion": format!("{RBAC}/v1"),
            "kind": self.kind(),
            "metadata": self.metadata(),
            "rules": self.rules,
        })
    }

    fn binding(&self, subjects: &[Value]) -> Value {
        json!({
            "apiVersion": format!("{RBAC}/v1"),
            "kind": format!("{}Binding", self.kind()),
            "metadata": self.metadata(),
            "roleRef": {"apiGroup": RBAC, "kind": self.kind(), "name": self.name},
            "subjects": subjects,
        })
    }
}

/// Services and IPAddressPools may be in any namespace.
fn cluster_role() -> Role {
    let rules = vec![rule(CORE, "services", "list"), rule("metallb.io", "ipaddresspools", "list")];
    Role { name: OBJECT_NAME.to_owned(), namespace: None, rules }
}

/// The Leases and pods in vipcast's namespace reveal its processes.
fn namespace_role(matches: &ArgMatches) -> Role {
    let mut rules = vec![rule("coordination.k8s.io", "leases", "list"), rule(CORE, "pods", "list")];
    // This is optional, because it reaches every pod in the namespace and not only vipcast's.
    if matches.get_flag(PROXY) {
        rules.push(rule(CORE, "pods/proxy", "get"));
    }
    Role { name: OBJECT_NAME.to_owned(), namespace: Some(value_of(matches, NAMESPACE).to_owned()), rules }
}

/// The pool has a Role of its own, because it may be in another namespace.
fn pool_role(matches: &ArgMatches) -> Role {
    let pool = value_of(matches, POOL);
    let (namespace, name) = PoolName::split(pool);
    let rule = json!({"apiGroups": [CORE], "resourceNames": [name], "resources": ["configmaps"], "verbs": ["get"]});
    Role { name: format!("{OBJECT_NAME}-pool"), namespace: Some(namespace.to_owned()), rules: vec![rule] }
}

/// The value of a flag that has a default.
fn value_of<'a>(matches: &'a ArgMatches, flag: &str) -> &'a str {
    matches.get_one::<String>(flag).map_or("", String::as_str)
}

fn rule(group: &str, resource: &str, verb: &str) -> Value {
    json!({"apiGroups": [group], "resources": [resource], "verbs": [verb]})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generate_with(flags: &[&str]) -> String {
        generate(&command().get_matches_from([NAME].iter().chain(flags)))
    }

    #[test]
    fn the_proxy_is_granted_only_on_request() {
        let default_yaml = generate_with(&[]);
        let custom_yaml = generate_with(&["--proxy", "--user", "ann", "-n", "lb", "--servicesPool", "net/pool"]);
        for fragment in ["pods/proxy", "kind: User\n  name: ann", "namespace: lb", "namespace: net", "- pool"] {
            assert!(!default_yaml.contains(fragment), "{fragment} in {default_yaml}");
            assert!(custom_yaml.contains(fragment), "no {fragment} in {custom_yaml}");
        }
        assert!(default_yaml.contains("kind: Group\n  name: vipcast-viewer"), "{default_yaml}");
        assert!(!custom_yaml.contains("kind: Group"), "{custom_yaml}");
    }
}
