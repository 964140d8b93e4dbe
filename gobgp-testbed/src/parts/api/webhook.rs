//! An admission webhook that never responds.

use std::net::TcpListener;

use anyhow::Result;
use serde_json::json;

use super::Api;
use crate::host::Host;
use crate::lab::management_address;

const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

impl Api {
    /// Runs `steps` while each update of a `resource` in `group` hangs if it meets the CEL `condition`. The webhook's
    /// socket is on `first_node`.
    pub(crate) fn with_silent_webhook<T>(
        &self,
        first_node: &Host,
        (group, resource): (&str, &str),
        condition: &str,
        steps: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        // The kernel accepts connections to this socket, and nothing ever responds.
        let listener = first_node.in_namespace(|| Ok(TcpListener::bind((management_address(1), 0))?))?;
        let webhook = json!({
            "name": "hangs.vipcast.test",
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "clientConfig": {"url": format!("https://{}/", listener.local_addr()?)},
            "rules": [{"apiGroups": [group], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": [resource]}],
            "matchConditions": [{"name": "selected", "expression": condition}],
        });
        self.create(WEBHOOKS, &json!({"metadata": {"name": "hangs"}, "webhooks": [webhook]}))?;
        let result = steps();
        // The webhook would break later scenarios, so it is removed before an error is returned.
        self.delete(&format!("{WEBHOOKS}/hangs"))?;
        result
    }
}
