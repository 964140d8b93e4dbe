//! Tracks which vipcast process owns a marked address, and whether it is still running.

use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Identifies this process by a number that is stored on its addresses and names an abstract Unix socket. The socket
/// disappears when the process exits, and is visible to all pods in the host's network namespace.
#[derive(Debug)]
pub(super) struct Owner {
    number: u32,
    _socket: UnixDatagram,
}

impl Owner {
    /// Allocates an unused number.
    ///
    /// # Errors
    /// If a socket cannot be created.
    pub(super) fn new() -> io::Result<Self> {
        loop {
            let number = rand::random_range(1..=u32::MAX);
            match claim(number) {
                Ok(socket) => return Ok(Self { number, _socket: socket }),
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) const fn number(&self) -> u32 {
        self.number
    }

    pub(super) const fn is(&self, number: u32) -> bool {
        self.number == number
    }

    /// Whether the vipcast with this number may be running. Zero is never allocated.
    pub(super) fn is_alive(number: u32) -> bool {
        number != 0 && !connect(number).is_err_and(|error| proves_exit(&error))
    }
}

/// Only a refusal shows that no socket has the name. A security module can deny the connection to a running process,
/// and this process can run out of file descriptors.
fn proves_exit(error: &io::Error) -> bool {
    error.kind() == ErrorKind::ConnectionRefused
}

fn connect(number: u32) -> io::Result<()> {
    UnixDatagram::unbound()?.connect_addr(&socket_name(number)?)
}

fn claim(number: u32) -> io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&socket_name(number)?)
}

fn socket_name(number: u32) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("vipcast-{number:08x}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_is_alive_until_its_socket_closes() {
        let owner = Owner::new().unwrap();
        let number = owner.number();
        assert_eq!([Owner::is_alive(number), Owner::is_alive(0), owner.is(number)], [true, false, true]);
        drop(owner);
        assert!(!Owner::is_alive(number));
    }

    #[test]
    fn a_probe_that_is_denied_or_lacks_resources_proves_no_exit() {
        for code in [libc::EACCES, libc::EPERM, libc::EMFILE, libc::ENFILE, libc::ENOMEM, libc::ENOBUFS] {
            assert!(!proves_exit(&io::Error::from_raw_os_error(code)), "{code}");
        }
    }
}
