//! Reads what validation needs to know about this host. [`vipcast_settings::check`] does no I/O itself, so it is given
//! the host name, the interfaces, the addresses and the password files as [`HostFacts`].

use std::path::Path;

use crate::daemon::reload::passwords;
use crate::daemon::status::table::Text;
use vipcast_host::net::link_names;
use vipcast_host::sockopt::local_addresses;
use vipcast_runtime::files;
use vipcast_settings::{HostFacts, RawConfig, RuntimeInputs, password_files};

/// The file in which the kubelet provides the pod's namespace.
const SERVICE_ACCOUNT_NAMESPACE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";
/// The size limit of the files read here, each of which holds one name.
const MAX_FILE_SIZE: u64 = 4 << 10;

/// Reads the host facts and adds `inputs`. Unavailable facts are `None`; only a password file can cause an error.
pub(super) fn read(raw: &RawConfig, inputs: &RuntimeInputs) -> HostFacts {
    let passwords = password_files(raw).into_iter().map(|path| {
        let content = passwords::read_file(&path).map_err(Into::into);
        (path, content)
    });
    HostFacts {
        host_name: host_name(),
        service_account_namespace: read_trimmed(SERVICE_ACCOUNT_NAMESPACE),
        password_files: passwords.collect(),
        interfaces: link_names().ok(),
        addresses: local_addresses().into_iter().flatten().map(|local| local.address).collect(),
        provided: inputs.provided.clone(),
        names: inputs.names.clone(),
    }
}

/// The host's name, which is also the node name of uname(2).
pub(super) fn host_name() -> Option<String> {
    read_trimmed("/proc/sys/kernel/hostname")
}

/// The kernel and the distribution, for a bug report. In the image, the distribution is unknown.
pub(super) fn describe_host() -> String {
    let os_release = read_trimmed("/etc/os-release").unwrap_or_default();
    let name = os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    let mut text = Text::default();
    text.field("kernel", read_trimmed("/proc/sys/kernel/osrelease").as_deref().unwrap_or("unknown"));
    text.field("system", name.unwrap_or("unknown").trim_matches('"'));
    text.field("arch", std::env::consts::ARCH);
    text.0
}

/// `None` if the file is unreadable or empty.
fn read_trimmed(path: &str) -> Option<String> {
    let text = files::read_to_string(Path::new(path), MAX_FILE_SIZE).ok()?;
    let text = text.trim();
    if text.is_empty() { None } else { Some(text.to_owned()) }
}
