//! The task of one DHCP lease: obtains and renews it, and keeps its address in the Service's annotation.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::base::clock::{now, sleep_until};
use crate::base::vip::ObjectName;
use crate::controller::events::notices::NO_ADDRESS;
use crate::controller::request::LEASED;
use crate::controller::service_api::{Part, REQUEST_TIMEOUT, edit_service};
use crate::controller::writer::ServiceWriter;
use crate::integrations::kube::events::{Notice, Subject};
use crate::integrations::kube::{CallError, Rejection, Route};
use crate::protocols::dhcp::DhcpClient;

/// The retry delay after a failed Service update.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The retry delay after an update conflict, which only needs a fresh read.
const CONFLICT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Gives all nodes time to unbind an address before its lease is released.
const RELEASE_DELAY: Duration = Duration::from_secs(10);

/// The parameters of one lease. A change of any of them replaces its task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LeaseSpec {
    pub(super) service: ObjectName,
    pub(super) uid: String,
    pub(super) is_v6: bool,
    /// The hostname that is sent to the DHCP server.
    pub(super) hostname: String,
    /// The configured MAC address. `None` for a generated one.
    pub(super) mac: Option<[u8; 6]>,
    pub(super) interface: Arc<str>,
}

/// Maintains one lease until the sender of `removed` is dropped, then releases it.
pub(super) async fn maintain_lease(
    spec: LeaseSpec,
    initial_address: Option<IpAddr>,
    writer: ServiceWriter,
    subject: Subject,
    mut removed: oneshot::Receiver<()>,
) {
    let mut route = writer.api.route("DHCP address allocation");
    // The UID distinguishes Services of the same name in other clusters on this LAN.
    let name = format!("{} {}", spec.service, spec.uid);
    let dhcp_client = DhcpClient::new(Some(&spec.interface), &name, &spec.hostname, spec.is_v6, initial_address);
    let mut dhcp_client = dhcp_client.with_mac(spec.mac);
    let mut last_error = None;
    loop {
        // Set if the annotation could not be written. Otherwise the DHCP client decides when to continue.
        let mut retry_delay = None;
        match dhcp_client.ensure_recorded_lease(|| recorded_address(&writer, &spec)).await {
            Ok(address) => match write_annotation(&mut route, &spec, Some(address)).await {
                Ok(is_changed) => {
                    last_error = None;
                    if is_changed {
                        report_assignment(&writer, &spec, &subject, address);
                    }
                }
                Err(error) => retry_delay = Some(write_retry_delay(&spec, address, &error)),
            },
            Err(error) => {
                // Nodes announce the address for as long as it is in the annotation.
                if error.revokes_address() {
                    let _ = write_annotation(&mut route, &spec, None).await;
                }
                let text = format!("Failed to obtain or renew the DHCP lease: {error}");
                if last_error.as_ref() != Some(&text) {
                    writer.notice(Notice::warning(subject.clone(), NO_ADDRESS, text.clone()));
                    last_error = Some(text);
                }
            }
        }

        tokio::select! {
            () = sleep_until(now() + retry_delay.unwrap_or_else(|| dhcp_client.next_attempt_in())) => {}
            _ = &mut removed => break,
        }
    }

    // If the Service still exists, it no longer requests DHCP.
    let _ = write_annotation(&mut route, &spec, None).await;
    sleep(RELEASE_DELAY).await;
    dhcp_client.release().await;
}

fn report_assignment(writer: &ServiceWriter, spec: &LeaseSpec, subject: &Subject, address: IpAddr) {
    tracing::info!(
        service = %spec.service,
        vip = %address,
        event = "dhcp_assigned",
        "assigned a DHCP address to the Service"
    );
    let text = format!("Assigned {address} from DHCP");
    writer.notice(Notice::normal(subject.clone(), "AddressAssigned", text));
}

/// Logs a failed write unless it was a conflict, and returns the delay before the next one.
fn write_retry_delay(spec: &LeaseSpec, address: IpAddr, error: &CallError) -> Duration {
    if *error == CallError::Answer(Rejection::Conflict) {
        return CONFLICT_RETRY_INTERVAL;
    }
    tracing::warn!(
        service = %spec.service,
        vip = %address,
        reason = %error,
        event = "dhcp_write_failed",
        "failed to record the DHCP address in the Service; retrying"
    );
    RETRY_INTERVAL
}

/// The address in the Service's annotations, which another node may have written.
fn recorded_address(writer: &ServiceWriter, spec: &LeaseSpec) -> Option<IpAddr> {
    let desired = writer.desired.get();
    let verdict = desired.verdicts.get(&spec.service).filter(|verdict| verdict.request.uid == spec.uid)?;
    verdict.request.dhcp_requests.iter().find(|request| request.is_v6 == spec.is_v6)?.preferred_address
}

/// Sets or removes the address annotation. Returns whether it changed.
async fn write_annotation(route: &mut Route, spec: &LeaseSpec, address: Option<IpAddr>) -> Result<bool, CallError> {
    let [v4, v6] = LEASED;
    let key = if spec.is_v6 { v6 } else { v4 };
    let text = address.map(|address| address.to_string());
    edit_service(route, REQUEST_TIMEOUT, &spec.service, &spec.uid, Part::Object, move |service| {
        let annotations = service.metadata.annotations.get_or_insert_default();
        let before = match &text {
            Some(text) => annotations.insert(key.to_owned(), text.clone()),
            None => annotations.remove(key),
        };
        before != text
    })
    .await
}
