//! Validates the node name, which identifies this node in leases and among Kubernetes' Nodes.

use super::reader::{Reader, Validated};
use super::{enabled, members};
use crate::options::{DRAIN_ON_CORDON, LOCAL_PEER, NODE_LABELING, NODE_NAME};
use crate::scalar::is_dns_subdomain;

/// The configured name or else the host name, in lower case as in kube-vip. In the member election, the member ID takes
/// precedence over the host name.
pub(super) fn resolve_node_name(reader: &mut Reader<'_>) -> Validated<String> {
    let configured = reader.text(&NODE_NAME);
    let member = if members::is_selected(reader) { reader.text(&LOCAL_PEER) } else { None };
    let member_id = member.and_then(|member| member.split(':').next());
    let host_name = reader.facts.host_name.as_deref();
    let Some(name) = configured.or(member_id).or(host_name) else {
        return reader.reject(&NODE_NAME, "not set, and the host name is empty; set it to the Kubernetes node name");
    };
    let name = name.to_lowercase();

    if name.is_empty() || name.contains(char::is_control) {
        let origin = if configured.is_some() { "" } else { "not set, and the host name " };
        return reader
            .reject(&NODE_NAME, format!("{origin}{name:?} is not a node name; expected printable characters"));
    }

    // Any printable name works as a lease identity, so this is no error.
    let uses_node = enabled::has_services(reader)
        || enabled::is_on(reader, &NODE_LABELING)
        || enabled::is_on(reader, &DRAIN_ON_CORDON);
    if uses_node && !is_dns_subdomain(&name) {
        let cause = format!(
            "{name:?} cannot be the name of a Kubernetes Node, so node labels, cordons and externalTrafficPolicy Local \
             will not work"
        );
        reader.warn(&NODE_NAME, (cause, "use the name that kubectl get nodes shows"));
    }
    Ok(name)
}
