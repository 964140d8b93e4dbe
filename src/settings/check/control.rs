//! Validates the control socket path and the HTTP listen addresses.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::reader::{Reader, Validated};
use crate::options::{CONTROL_SOCKET, HEALTH_PORT, HTTP};
use crate::scalar::OFF;

/// The maximum path length. The kernel allows 107 bytes, but the socket is first bound under a longer temporary name.
const MAX_PATH_LENGTH: usize = 90;

/// The port of `/healthz`, or `None` if it is disabled.
pub(super) fn parse_health_port(reader: &mut Reader<'_>) -> Validated<Option<u16>> {
    // Port 0 stands for no server, and not for an ephemeral port.
    if reader.text(&HEALTH_PORT) == Some("0") {
        return Ok(None);
    }
    reader.number(&HEALTH_PORT).map(Some)
}

/// The address of the metrics server. As in kube-vip, an unusable address only disables that server.
pub(super) fn parse_metrics_address(reader: &mut Reader<'_>) -> Validated<Option<SocketAddr>> {
    // As in kube-vip, an empty value disables the server.
    let text = reader.raw.get(&HTTP).text;
    if matches!(text, "" | OFF) {
        return Ok(None);
    }

    // As in Go, an empty host means all addresses. `localhost` is the only name that is accepted.
    let socket_address =
        if text.starts_with(':') { format!("[::]{text}") } else { text.replace("localhost:", "127.0.0.1:") };
    if let Ok(address) = socket_address.parse::<SocketAddr>()
        && address.port() != 0
    {
        return Ok(Some(address));
    }

    let expected = "expected a value such as :2112 or 127.0.0.1:2112, or off";
    let cause = format!("the metrics server is disabled: {text:?} is not an IP address with a fixed port");
    reader.warn(&HTTP, (cause, expected));
    Ok(None)
}

/// The control socket path, or `None` if it is disabled.
pub(super) fn parse_socket_path(reader: &mut Reader<'_>) -> Validated<Option<PathBuf>> {
    let text = reader.required_text(&CONTROL_SOCKET)?;
    if text == OFF {
        return Ok(None);
    }

    let path = PathBuf::from(text);
    let expected = format!("expected an absolute path of at most {MAX_PATH_LENGTH} bytes, or off");
    if !path.is_absolute() || path.file_name().is_none() {
        return reader.reject(&CONTROL_SOCKET, format!("{text:?} is not a valid socket path; {expected}"));
    }
    if text.len() > MAX_PATH_LENGTH {
        return reader.reject(&CONTROL_SOCKET, format!("{text:?} is too long for a socket path; {expected}"));
    }
    Ok(Some(path))
}
