//! The Equinix Metal API client. It finds this node's project and device, and reads the device's BGP neighbours.

mod assignments;
mod transport;

use super::error::MetalError;
use super::responses::devices::{Device, Project, find_device, find_project};
use super::responses::neighbors::Neighbors;
use crate::integrations::http::json::JsonClient;
use crate::settings::{MetalConfig, MetalDevice, MetalProject, Provided};

/// The API client, which caches this node's project and device.
#[derive(Debug)]
pub struct Metal {
    config: MetalConfig,
    /// `None` until the first request.
    client: Option<JsonClient>,
    /// The ID of the project, once it has been looked up.
    project: Option<String>,
    /// This node's device, once it has been looked up.
    device: Option<Device>,
}

impl Metal {
    /// Creates a client without performing any I/O.
    #[must_use]
    pub const fn new(config: MetalConfig) -> Self {
        Self { config, client: None, project: None, device: None }
    }

    /// This node's BGP neighbours.
    ///
    /// # Errors
    /// If a request fails or the neighbour data is unusable.
    pub async fn neighbors(&mut self) -> Result<Provided, MetalError> {
        let device = self.device().await?;
        let operation = format!("list the BGP neighbours of device {}", display_name(&device));
        let result = self.get::<Neighbors>(&operation, &format!("/devices/{}/bgp/neighbors", device.id)).await;
        let neighbors = self.clear_cache_on_404(result)?;
        neighbors
            .into_settings(&display_name(&device))
            .map_err(|reason| MetalError::permanent(&operation, &reason.to_string()))
    }

    /// This node's device.
    ///
    /// # Errors
    /// If a request fails or the device cannot be identified.
    pub async fn device(&mut self) -> Result<Device, MetalError> {
        if let Some(device) = &self.device {
            return Ok(device.clone());
        }

        let project = self.project().await?;
        let device = match self.config.device.clone() {
            MetalDevice::Id(id) => {
                let operation = format!("look up the device {id}");
                self.get::<Device>(&operation, &format!("/devices/{id}")).await?
            }
            selector @ MetalDevice::Names(_) => {
                let operation = format!("list the devices of project {project}");
                let result = self.list_all::<Device>(&operation, &format!("/projects/{project}/devices")).await;
                let devices = self.clear_cache_on_404(result)?;
                find_device(&devices, &selector)
                    .cloned()
                    .map_err(|reason| MetalError::permanent("find this node's device", &reason.to_string()))?
            }
        };
        tracing::info!(
            device = device.id,
            host = device.hostname,
            project,
            event = "metal_device_found",
            "found this node's Equinix Metal device"
        );
        self.device = Some(device.clone());
        Ok(device)
    }

    /// The ID of the project.
    async fn project(&mut self) -> Result<String, MetalError> {
        if let Some(project) = &self.project {
            return Ok(project.clone());
        }
        let project = match self.config.project.clone() {
            MetalProject::Id(id) => id,
            MetalProject::Name(name) => {
                let projects = self.list_all::<Project>("list the projects", "/projects").await?;
                find_project(&projects, &name)
                    .map_err(|reason| MetalError::permanent("find the project", &reason.to_string()))?
            }
        };
        self.project = Some(project.clone());
        Ok(project)
    }

    /// Clears the cached project and device after a 404, because they may be stale.
    fn clear_cache_on_404<T>(&mut self, result: Result<T, MetalError>) -> Result<T, MetalError> {
        if result.as_ref().is_err_and(|error| error.is_missing) {
            self.project = None;
            self.device = None;
        }
        result
    }
}

fn display_name(device: &Device) -> String {
    device.hostname.clone().unwrap_or_else(|| device.id.clone())
}

#[cfg(test)]
mod tests;
