//! Sends a request that changes nothing to each of the node's processes, for `routes`, `config` and `report`.

use std::path::{Path, PathBuf};

use super::{Caller, Error};
use crate::commands::cli::processes::{SOCKET_OFF, other_sockets};
use crate::daemon::control::client;
use vipcast_settings::options::CONTROL_SOCKET;

/// The responses of a node's processes.
pub(in crate::commands::cli) struct Reading<T> {
    /// Each response with the socket of its process. There is at least one.
    pub(crate) responses: Vec<(PathBuf, T)>,
    /// The sockets whose process has crashed.
    pub(crate) notes: Vec<String>,
    /// The failures of running processes.
    pub(crate) errors: Vec<String>,
}

/// Asks the process that `socket` or the caller's variable selects, or else all. Fails unless one of them responds.
pub(in crate::commands::cli) fn read_node<T>(
    socket: Option<PathBuf>,
    caller: &Caller,
    ask: fn(&Path) -> Result<T, client::Error>,
) -> Result<Reading<T>, Error> {
    match socket.or_else(|| caller.socket_variable.as_ref().map(PathBuf::from)) {
        Some(socket) if socket.as_os_str() == SOCKET_OFF => Err(Error::Disabled),
        Some(socket) => {
            let response = ask(&socket)?;
            Ok(Reading { responses: vec![(socket, response)], notes: Vec::new(), errors: Vec::new() })
        }
        None => {
            let own = Path::new(CONTROL_SOCKET.default);
            read_all(own, other_sockets(own), ask)
        }
    }
}

fn read_all<T>(
    own: &Path,
    others: Vec<PathBuf>,
    ask: fn(&Path) -> Result<T, client::Error>,
) -> Result<Reading<T>, Error> {
    let mut responses = Vec::new();
    let mut failures = Vec::new();
    for socket in [own.to_owned()].into_iter().chain(others) {
        match ask(&socket) {
            Ok(response) => responses.push((socket, response)),
            // A worker has no process for the control plane.
            Err(client::Error::NotFound(_)) => {}
            Err(error) => failures.push(error),
        }
    }

    let (crashed, failed): (Vec<_>, Vec<_>) =
        failures.into_iter().partition(|error| matches!(error, client::Error::ConnectionRefused(_)));
    if responses.is_empty() {
        let first = failed.into_iter().chain(crashed).next();
        return Err(first.map_or_else(|| Error::NoProcess(own.parent().unwrap_or(own).to_owned()), Error::Client));
    }
    let texts = |errors: Vec<client::Error>| errors.iter().map(ToString::to_string).collect();
    Ok(Reading { responses, notes: texts(crashed), errors: texts(failed) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each socket's name says how its process responds.
    fn read(own: &str, others: &[&str]) -> Result<(Vec<PathBuf>, usize, usize), String> {
        let ask = |socket: &Path| match socket.to_str().unwrap() {
            "/run/absent" => Err(client::Error::NotFound(socket.to_owned())),
            "crashed" => Err(client::Error::ConnectionRefused(socket.to_owned())),
            "hung" => Err(client::Error::Timeout(socket.to_owned())),
            _ => Ok(()),
        };
        let reading = read_all(own.as_ref(), others.iter().map(PathBuf::from).collect(), ask);
        let Reading { responses, notes, errors } = reading.map_err(|error| error.to_string())?;
        Ok((responses.into_iter().map(|(socket, ())| socket).collect(), notes.len(), errors.len()))
    }

    #[test]
    fn one_failing_process_does_not_hide_the_others() {
        assert_eq!(read("a", &["b"]), Ok((vec!["a".into(), "b".into()], 0, 0)));
        assert_eq!(read("/run/absent", &["b"]), Ok((vec!["b".into()], 0, 0)));
        assert_eq!(read("crashed", &["b", "hung"]), Ok((vec!["b".into()], 1, 1)));
    }

    #[test]
    fn without_a_response_the_most_telling_error_is_reported() {
        assert!(read("/run/absent", &[]).unwrap_err().starts_with("found no vipcast on this node: /run has"));
        assert!(read("/run/absent", &["crashed"]).unwrap_err().contains("connection refused"));
        assert!(read("crashed", &["hung"]).unwrap_err().contains("timed out"));
    }
}
