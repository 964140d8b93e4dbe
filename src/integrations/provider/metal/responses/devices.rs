//! Finds the project and this node's device in the API's lists. Pure.

use serde::Deserialize;

use super::{ResponseError, is_id, summarize_names};
use crate::settings::MetalDevice;

/// An entry of `GET /projects`.
#[derive(Clone, Debug, Deserialize)]
pub struct Project {
    id: String,
    name: Option<String>,
}

/// An entry of `GET /projects/{id}/devices`.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct Device {
    /// Its ID.
    pub id: String,
    /// Its host name, not normalized.
    pub hostname: Option<String>,
}

/// Finds a project's ID by name.
///
/// # Errors
/// If no project or several projects match.
pub fn find_project(projects: &[Project], name: &str) -> Result<String, ResponseError> {
    let matches: Vec<&Project> = projects.iter().filter(|project| project.name.as_deref() == Some(name)).collect();
    match matches.as_slice() {
        [project] if is_id(&project.id) => Ok(project.id.clone()),
        [] => {
            let available = summarize_names(projects.iter().map(|project| project.name.as_deref()));
            Err(ResponseError::NoProject { name: name.to_owned(), available })
        }
        // A single match with an ID that is unsafe in a URL path also ends here, so that the operator sets the ID.
        _ => Err(ResponseError::AmbiguousProject { name: name.to_owned(), count: matches.len() }),
    }
}

/// Finds this node's device by ID, by full host name, or else by short host name.
///
/// # Errors
/// If no device or several devices match.
pub fn find_device<'a>(devices: &'a [Device], selector: &MetalDevice) -> Result<&'a Device, ResponseError> {
    let names = match selector {
        MetalDevice::Id(id) => {
            let device = devices.iter().find(|device| device.id.eq_ignore_ascii_case(id));
            return device.ok_or_else(|| ResponseError::NoDeviceWithId(id.clone()));
        }
        MetalDevice::Names(names) => names,
    };

    // Full names are tried first, so that devices in different domains can share a first label.
    for form in [NameForm::Full, NameForm::Short] {
        let matches: Vec<&Device> = devices.iter().filter(|device| has_any_name(device, names, form)).collect();
        match matches.as_slice() {
            [] => {}
            [device] if is_id(&device.id) => return Ok(device),
            // As for a project, a single match with an unsafe ID also ends here.
            several => {
                let ids: Vec<&str> = several.iter().map(|device| device.id.as_str()).collect();
                return Err(ResponseError::AmbiguousDevice { names: names.join(" or "), ids: ids.join(", ") });
            }
        }
    }

    let available = summarize_names(devices.iter().map(|device| device.hostname.as_deref()));
    Err(ResponseError::NoDeviceWithName { names: names.join(" or "), available })
}

/// Which part of a host name is compared.
#[derive(Clone, Copy)]
enum NameForm {
    Full,
    /// The first label.
    Short,
}

impl NameForm {
    fn of(self, name: &str) -> &str {
        match self {
            Self::Full => name,
            Self::Short => name.split('.').next().unwrap_or_default(),
        }
    }
}

fn has_any_name(device: &Device, names: &[String], form: NameForm) -> bool {
    let hostname = device.hostname.as_deref().unwrap_or_default();
    names.iter().any(|name| is_same_host(name, hostname, form))
}

/// Compares host names case-insensitively.
fn is_same_host(name: &str, hostname: &str, form: NameForm) -> bool {
    !hostname.is_empty() && form.of(name).eq_ignore_ascii_case(form.of(hostname))
}
