//! RBAC permissions: access reviews, and the rule that fixes a denied request.

use std::fmt;
use std::time::Duration;

use k8s_openapi::api::authorization::v1::{ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec};
use kube::Client;
use kube::api::{Api, PostParams};
use kube::client::Body;

use super::call_error;
use super::startup::{self, Phase, READYZ};
use vipcast_base::call::CallError;

/// A verb on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The API group; empty: the core group.
    pub group: &'static str,
    /// The resource as RBAC names it, such as `services` or `services/status`.
    pub resource: &'static str,
    /// The verb, such as `update`.
    pub verb: &'static str,
}

impl Permission {
    /// The access review for this permission, in one namespace or in all.
    pub(crate) fn access_review(self, namespace: Option<&str>) -> SelfSubjectAccessReview {
        let (resource, subresource) = match self.resource.split_once('/') {
            Some((resource, subresource)) => (resource, Some(subresource)),
            None => (self.resource, None),
        };
        let attributes = ResourceAttributes {
            group: Some(self.group.to_owned()),
            resource: Some(resource.to_owned()),
            subresource: subresource.map(str::to_owned),
            verb: Some(self.verb.to_owned()),
            namespace: namespace.map(str::to_owned),
            ..ResourceAttributes::default()
        };
        let resource_attributes = Some(attributes);
        let spec = SelfSubjectAccessReviewSpec { resource_attributes, ..SelfSubjectAccessReviewSpec::default() };
        SelfSubjectAccessReview { spec, ..SelfSubjectAccessReview::default() }
    }
}

/// The permission to renew a Lease.
pub(crate) const LEASE_WRITE: Permission =
    Permission { group: "coordination.k8s.io", resource: "leases", verb: "update" };

/// The permission to create Events.
pub(crate) const EVENT_CREATE: Permission = Permission { group: "", resource: "events", verb: "create" };

/// Whether the account of `client` has the permission, in one namespace or in all.
///
/// # Errors
/// If the access review fails or takes longer than `limit`.
pub async fn is_allowed(
    client: Client,
    permission: Permission,
    namespace: Option<&str>,
    limit: Duration,
) -> Result<bool, CallError> {
    let result = tokio::time::timeout(limit, review(client, permission.access_review(namespace))).await;
    result.map_err(|_| CallError::timeout(limit))?.map_err(call_error)
}

/// Runs an access review. A refusal is confirmed like a 403: a starting server may have loaded only some RBAC rules.
pub(super) async fn review(client: Client, access_review: SelfSubjectAccessReview) -> kube::Result<bool> {
    let is_allowed = submit(&client, &access_review).await?;
    if is_allowed {
        return Ok(true);
    }
    let request = http::Request::get(READYZ).body(Body::empty()).map_err(kube::Error::HttpError)?;
    let (head, body) = client.send(request).await?.into_parts();
    let body = body.collect_bytes().await?;
    match Phase::from_readyz(head.status, &String::from_utf8_lossy(&body)) {
        Phase::Starting => Err(startup::not_ready("it refused an access review")),
        // The review itself was authorized, so a rejection of `/readyz` is deliberate.
        Phase::Started | Phase::Unknown => submit(&client, &access_review).await,
    }
}

async fn submit(client: &Client, access_review: &SelfSubjectAccessReview) -> kube::Result<bool> {
    let api = Api::<SelfSubjectAccessReview>::all(client.clone());
    let review = api.create(&PostParams::default(), access_review).await?;
    Ok(review.status.is_some_and(|status| status.allowed))
}

/// An RBAC rule. It is displayed as an instruction, with YAML that can be pasted under `rules:`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule<'a> {
    pub group: &'a str,
    pub resource: &'a str,
    pub verbs: &'a [&'a str],
    /// `None` for a cluster-wide rule.
    pub namespace: Option<&'a str>,
    /// Restricts the rule to one object.
    pub name: Option<&'a str>,
}

impl fmt::Display for Rule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "add the rule {{apiGroups: ['{}'], resources: [{}], ", self.group, self.resource)?;
        if let Some(name) = self.name {
            write!(f, "resourceNames: ['{name}'], ")?;
        }
        write!(f, "verbs: [{}]}} to the account's ", self.verbs.join(", "))?;
        match self.namespace {
            // A ClusterRole would expose the Secrets of all namespaces.
            Some(namespace) if self.resource == "secrets" => write!(f, "Role in namespace {namespace}"),
            Some(namespace) => write!(f, "ClusterRole or its Role in namespace {namespace}"),
            None => f.write_str("ClusterRole"),
        }
    }
}

/// The rule that permits a request, from the message of its 403 response: the Status has no field for the verb or the
/// namespace. Returns `None` if the denial did not come from the authorizer, for example from an admission webhook.
pub(crate) fn remedy(message: &str) -> Option<String> {
    // The message has the form: `configmaps "NAME" is forbidden: User "USER" cannot VERB resource "RESOURCE" in API
    // group "GROUP" in the namespace "NAMESPACE"`.
    let verb = text_between(message, "\" cannot ", ' ')?;
    let rule = Rule {
        group: quoted_after(message, " in API group \"")?,
        resource: quoted_after(message, " resource \"")?,
        // A watch follows the list, and would be denied next.
        verbs: if verb == "list" { &["list", "watch"] } else { std::slice::from_ref(&verb) },
        namespace: quoted_after(message, " in the namespace \""),
        // The address pool is the only ConfigMap that vipcast needs.
        name: quoted_after(message, "configmaps \""),
    };
    Some(rule.to_string())
}

/// The text after the first `prefix`, which ends with an opening quote, up to the closing quote.
fn quoted_after<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text_between(text, prefix, '"')
}

/// The text after the first `prefix`, up to `end`.
fn text_between<'a>(text: &'a str, prefix: &str, end: char) -> Option<&'a str> {
    let (_, rest) = text.split_once(prefix)?;
    let (value, _) = rest.split_once(end)?;
    Some(value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kube::client::tests::scripted_client;
    use vipcast_host::namespace::TIMEOUT;

    #[test]
    fn an_authorizer_denial_yields_the_missing_rule() {
        let cases = [
            (
                r#"nodes is forbidden: User "u" cannot list resource "nodes" in API group "" at the cluster scope"#,
                "{apiGroups: [''], resources: [nodes], verbs: [list, watch]} to the account's ClusterRole",
            ),
            (
                r#"services "web" is forbidden: User "u" cannot update resource "services/status" in API group "" in the namespace "a""#,
                "{apiGroups: [''], resources: [services/status], verbs: [update]} to the account's ClusterRole or its Role in namespace a",
            ),
            (
                r#"secrets is forbidden: User "u" cannot list resource "secrets" in API group "" in the namespace "a""#,
                "{apiGroups: [''], resources: [secrets], verbs: [list, watch]} to the account's Role in namespace a",
            ),
            (
                r#"configmaps "pool" is forbidden: User "u" cannot watch resource "configmaps" in API group "" in the namespace "a""#,
                "{apiGroups: [''], resources: [configmaps], resourceNames: ['pool'], verbs: [watch]} to the account's ClusterRole or its Role in namespace a",
            ),
        ];
        for (message, rule) in cases {
            assert_eq!(remedy(message), Some(format!("add the rule {rule}")));
        }
        assert_eq!(remedy(r#"admission webhook "policy" denied the request"#), None);
        assert_eq!(remedy(r#"forbidden: User "u" cannot get path "/readyz""#), None);
    }

    #[test]
    fn an_access_review_names_the_permission_and_the_namespace() {
        let status = Permission { group: "", resource: "services/status", verb: "update" };
        let attributes =
            |permission: Permission, namespace| json!(permission.access_review(namespace).spec.resource_attributes);
        assert_eq!(
            attributes(status, None),
            json!({"group": "", "resource": "services", "subresource": "status", "verb": "update"})
        );
        assert_eq!(
            attributes(LEASE_WRITE, Some("a")),
            json!({"group": "coordination.k8s.io", "resource": "leases", "verb": "update", "namespace": "a"})
        );
    }

    #[tokio::test]
    async fn a_refusal_counts_only_if_a_server_that_has_started_repeats_it() {
        const STARTING: (u16, &str) = (500, "[-]poststarthook/rbac/bootstrap-roles failed: not finished");
        // The response to `/readyz`, the verdicts of successive reviews, and the result.
        let cases: [(_, &[bool], _); 4] = [
            (STARTING, &[true], Some(true)),
            (STARTING, &[false], None),
            ((200, "ok"), &[false, false], Some(false)),
            ((200, "ok"), &[false, true], Some(true)),
        ];
        for (readyz, verdicts, expected) in cases {
            let mut remaining = verdicts.iter();
            let client = scripted_client(move |path| match path {
                READYZ => (readyz.0, readyz.1.to_owned()),
                _ => (201, json!({"metadata": {}, "spec": {}, "status": {"allowed": remaining.next()}}).to_string()),
            });
            assert_eq!(is_allowed(client, LEASE_WRITE, None, TIMEOUT).await.ok(), expected, "{verdicts:?}");
        }
    }
}
