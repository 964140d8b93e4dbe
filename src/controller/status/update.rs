//! Performs one write: brings the `vipHost` annotation and the status of a Service up to date, or lets its deletion
//! finish.

use http::StatusCode;
use kube::Client;
use kube::api::{DynamicObject, PostParams};

use super::ingress::{has_ingress, lists, set_ingress, set_marks};
use super::queue::ServiceUpdate;
use crate::controller::ServiceVerdict;
use crate::controller::objects::CLEANUP;
use crate::controller::request::VIP_HOST;
use crate::controller::service_api::dynamic_api;

/// Reads the Service, and writes the parts that are outdated. A later Service of the same name is left alone.
pub(super) async fn update_service(client: Client, write: ServiceUpdate) -> kube::Result<()> {
    let ServiceUpdate { verdict, host, ingress, marks } = write;
    let (namespace, name) = verdict.name.parts();
    let api = dynamic_api(client, namespace);
    let mut service = api.get(name).await?;
    if service.metadata.uid.as_ref() != Some(&verdict.request.uid) {
        return Ok(());
    }
    if verdict.awaits_cleanup {
        // Remove the finalizer of the cloud provider that vipcast replaces.
        service.metadata.finalizers.get_or_insert_default().retain(|finalizer| finalizer != CLEANUP);
        return api.replace(name, &PostParams::default(), &service).await.map(drop);
    }

    let is_host_changed = set_vip_host(&mut service, &verdict, host);
    let mut annotation_result = Ok(());
    if is_host_changed {
        match api.replace(name, &PostParams::default(), &service).await {
            // The status has a permission of its own, so it is still written before this error is returned.
            Err(kube::Error::Api(status)) if status.code == StatusCode::FORBIDDEN.as_u16() => {
                annotation_result = Err(kube::Error::Api(status));
            }
            result => service = result?,
        }
    }

    // Another node may have been faster.
    let mut is_status_changed = false;
    if let Some(ingress) = &ingress
        && !has_ingress(&service.data, ingress)
    {
        set_ingress(&mut service.data, ingress);
        is_status_changed = true;
    }
    // The marks do not apply to addresses that an allocator has written since the verdict.
    if lists(&service.data, ingress.as_ref().unwrap_or(&verdict.request.ingress)) {
        is_status_changed |= set_marks(&mut service.data, &marks);
    }
    if is_status_changed {
        api.replace_status(name, &PostParams::default(), &service).await?;
    }
    annotation_result
}

/// Updates the `vipHost` annotation, and returns whether it has changed. `host` is `None` if no sole owner is known.
fn set_vip_host(service: &mut DynamicObject, verdict: &ServiceVerdict, host: Option<String>) -> bool {
    // The annotation does not carry over to a new address.
    let has_new_address = verdict.addresses.iter().any(|address| !verdict.request.ingress.contains(address));
    let annotations = service.metadata.annotations.get_or_insert_default();
    let before = annotations.get(VIP_HOST).cloned();
    let kept = if has_new_address { None } else { before.clone() };
    match host.or(kept) {
        Some(host) => annotations.insert(VIP_HOST.to_owned(), host),
        None => annotations.remove(VIP_HOST),
    };
    annotations.get(VIP_HOST) != before.as_ref()
}
