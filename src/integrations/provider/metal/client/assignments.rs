//! Looks up, assigns and unassigns Elastic IPs.
//!
//! A project *reserves* blocks of addresses. An *assignment* routes one address of a block to one device. Moving an
//! address means deleting its assignment and creating another.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{Metal, display_name};
use crate::integrations::http::json::JsonRequest;
use crate::integrations::provider::metal::error::MetalError;
use crate::integrations::provider::metal::responses::reservations::{
    Assignment, AssignmentEntry, Entry, Reservation, find_reservation,
};
use crate::integrations::provider::metal::responses::{ResponseError, is_id};

/// The assignment of one address, or `None` if no device has it.
type Lookup = Result<Option<Assignment>, LookupError>;

/// The result for each address.
pub(crate) type Lookups = BTreeMap<IpAddr, Lookup>;

/// Why the assignment of one address is unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LookupError {
    /// The project has reserved no block that contains the address.
    #[error(transparent)]
    NotReserved(ResponseError),
    /// An assignment that may be that of the address could not be read.
    #[error(transparent)]
    Unreadable(MetalError),
}

impl Metal {
    /// Looks up the assignment of each address. Fails only if all addresses are affected.
    pub(crate) async fn look_up(&mut self, addresses: &[IpAddr]) -> Result<Lookups, MetalError> {
        let project = self.project().await?;
        let operation = format!("list the addresses of project {project}");
        let path = format!("/projects/{project}/ips?include=assignments");
        let result = self.list_all::<Reservation>(&operation, &path).await;
        let reservations = self.clear_cache_on_404(result)?;

        let mut lookups = Lookups::new();
        for &address in addresses {
            let assignment = match find_reservation(&reservations, address) {
                Ok(reservation) => self.find_assignment(address, reservation.entries()).await?,
                Err(error) => Err(LookupError::NotReserved(error)),
            };
            lookups.insert(address, assignment);
        }
        Ok(lookups)
    }

    /// Finds the assignment of `address`. Without a match, an unreadable entry is an error, because it could be the
    /// match. The outer error affects all addresses, and the inner one only this address.
    async fn find_assignment(&mut self, address: IpAddr, entries: Vec<Entry>) -> Result<Lookup, MetalError> {
        let mut first_error = None;
        for entry in entries {
            let result = match entry {
                Entry::Complete(assigned_address, assignment) => Ok(Some((assigned_address, assignment))),
                Entry::IdOnly(id) => self.fetch_assignment(&id).await,
            };
            match result {
                Ok(Some((assigned_address, assignment))) if assigned_address == address => {
                    return Ok(Ok(Some(assignment)));
                }
                // The entry is for another address of the block, or has been deleted since the list.
                Ok(Some(_) | None) => {}
                // The error concerns only this entry, so a later one may still match.
                Err(error) if error.affects_one_resource() => {
                    first_error.get_or_insert(LookupError::Unreadable(error));
                }
                Err(error) => return Err(error),
            }
        }
        match first_error {
            Some(error) => Ok(Err(error)),
            None => Ok(Ok(None)),
        }
    }

    /// Reads an assignment. `None` if it no longer exists.
    async fn fetch_assignment(&mut self, id: &str) -> Result<Option<(IpAddr, Assignment)>, MetalError> {
        let operation = format!("look up the assignment {id}");
        match self.get::<AssignmentEntry>(&operation, &format!("/ips/{id}")).await {
            Err(error) if error.is_missing => Ok(None),
            Err(error) => Err(error),
            Ok(entry) => match entry.interpret() {
                Some(Entry::Complete(address, assignment)) => Ok(Some((address, assignment))),
                Some(Entry::IdOnly(_)) | None => {
                    let reason = "the response contains neither an address nor a device";
                    Err(MetalError::transient(&operation, reason).for_one_resource())
                }
            },
        }
    }

    /// Assigns an unassigned address to this node's device.
    ///
    /// # Errors
    /// If the request fails. The API rejects an address that is already assigned.
    pub async fn attach(&mut self, address: IpAddr) -> Result<(), MetalError> {
        let device = self.device().await?;
        let operation = format!("assign {address} to device {}", display_name(&device));
        let body = format!(r#"{{"address":"{address}"}}"#);
        let path = format!("/devices/{}/ips", device.id);
        let result = self.call(&operation, JsonRequest { method: "POST", path: &path, body: Some(&body) }).await;
        self.clear_cache_on_404(result).map(drop)
    }

    /// Deletes an assignment. Succeeds if it no longer exists.
    ///
    /// # Errors
    /// If `id` is invalid or the request fails.
    pub async fn detach(&mut self, id: &str) -> Result<(), MetalError> {
        let operation = format!("remove the assignment {id}");
        // An invalid ID could make the path refer to another resource.
        if !is_id(id) {
            return Err(MetalError::permanent(&operation, "invalid ID"));
        }
        let path = format!("/ips/{id}");
        match self.call(&operation, JsonRequest { method: "DELETE", path: &path, body: None }).await {
            Err(error) if error.is_missing => Ok(()),
            result => result.map(drop),
        }
    }
}
