//! Validates the control socket path and the HTTP listen addresses.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::reader::Reader;
use crate::settings::options::{CONTROL_SOCKET, HEALTH_PORT, HTTP};

/// The maximum path length. The kernel allows 107 bytes, but the socket is first bound under a longer temporary name.
const MAX_PATH_LENGTH: usize = 90;

/// The port of `/healthz`, or `Some(None)` if it is disabled.
pub(super) fn health_port(reader: &mut Reader<'_>) -> Option<Option<u16>> {
    if reader.text(&HEALTH_PORT) == Some("0") {
        return Some(None);
    }
    reader.number(&HEALTH_PORT).map(Some)
}

/// The address of the metrics server. As in kube-vip, an unusable address only disables that server.
pub(super) fn http(reader: &mut Reader<'_>) -> Option<Option<SocketAddr>> {
    // As in kube-vip, an empty value disables the server.
    let text = reader.raw.get(&HTTP).text;
    if matches!(text, "" | "off") {
        return Some(None);
    }

    // As in Go, an empty host means all addresses.
    let socket_address =
        if text.starts_with(':') { format!("[::]{text}") } else { text.replace("localhost:", "127.0.0.1:") };
    let address = socket_address.parse().ok().filter(|address: &SocketAddr| address.port() > 0);
    if address.is_none() {
        let expected = "expected a value such as :2112 or 127.0.0.1:2112, or off";
        reader.warn(
            &HTTP,
            format!("the metrics server is disabled: {text:?} is not an IP address with a fixed port; {expected}"),
        );
    }
    Some(address)
}

/// The control socket path, or `Some(None)` if it is disabled.
pub(super) fn socket(reader: &mut Reader<'_>) -> Option<Option<PathBuf>> {
    let text = reader.text(&CONTROL_SOCKET)?;
    if text == "off" {
        return Some(None);
    }

    let path = PathBuf::from(text);
    let problem = if !path.is_absolute() || path.file_name().is_none() {
        "is not a valid socket path"
    } else if text.len() > MAX_PATH_LENGTH {
        "is too long for a socket path"
    } else {
        return Some(Some(path));
    };
    reader.reject(
        &CONTROL_SOCKET,
        format!("{text:?} {problem}; expected an absolute path of at most {MAX_PATH_LENGTH} bytes, or off"),
    )
}
