//! Reads what validation needs to know about this host. [`crate::settings::check`] does no I/O itself, so it is given
//! the host name, the interfaces, the addresses and the password files as [`HostFacts`].

use std::path::Path;

use crate::base::files;
use crate::daemon::reload::passwords;
use crate::host::net::altnames;
use crate::host::sockopt::local_addresses;
use crate::settings::{HostFacts, RawConfig, RuntimeInputs, password_files};

/// The file in which the kubelet provides the pod's namespace.
const SERVICE_ACCOUNT_NAMESPACE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";
/// The size limit of the files read here; enough for a table of 100,000 interfaces.
const MAX_FILE_SIZE: u64 = 16 << 20;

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
        interfaces: interfaces(),
        addresses: local_addresses().into_iter().flatten().map(|local| local.address).collect(),
        provided: inputs.provided.clone(),
        names: inputs.names.clone(),
    }
}

/// The host's name, which is also the node name of uname(2).
pub(super) fn host_name() -> Option<String> {
    read_trimmed("/proc/sys/kernel/hostname")
}

/// The interfaces of this network namespace. /sys/class/net may show another namespace.
fn interfaces() -> Option<Vec<String>> {
    let table = files::read_to_string(Path::new("/proc/self/net/dev"), MAX_FILE_SIZE).ok()?;
    // Each interface has a row `NAME: COUNTERS`. The headings contain no colon.
    let rows = table.lines().filter_map(|line| line.split_once(':'));
    let mut names: Vec<String> = rows.map(|(name, _)| name.trim().to_owned()).collect();
    // An option may also refer to an interface by one of its alternative names.
    names.extend(altnames().unwrap_or_default());
    Some(names)
}

/// `None` if the file is unreadable or empty.
fn read_trimmed(path: &str) -> Option<String> {
    let text = files::read_to_string(Path::new(path), MAX_FILE_SIZE).ok()?;
    let text = text.trim();
    if text.is_empty() { None } else { Some(text.to_owned()) }
}
