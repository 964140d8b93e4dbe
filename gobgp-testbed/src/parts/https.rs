//! An in-process HTTPS client, cheap enough to poll an API many times per second.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::pki::KeyPairFiles;
use crate::host::Host;

/// A server and the credentials for it.
#[derive(Debug)]
pub struct HttpsClient<'a> {
    /// The host that sends the request.
    pub host: &'a Host,
    /// The server's address, which its certificate must contain.
    pub server: SocketAddr,
    /// The CA certificate.
    pub ca: &'a Path,
    /// The client certificate, or `None` for anonymous requests.
    pub client: Option<&'a KeyPairFiles>,
}

impl HttpsClient<'_> {
    /// Returns the response's status and body. Each step times out after `within`.
    ///
    /// # Errors
    /// If the server is unreachable, fails verification or times out.
    pub fn send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &str,
        within: Duration,
    ) -> Result<(u16, String)> {
        let server = self.server;
        let socket = self.host.in_namespace(|| Ok(TcpStream::connect_timeout(&server, within)?))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(within))?;
        socket.set_write_timeout(Some(within))?;
        let connection = ClientConnection::new(Arc::new(self.config()?), ServerName::IpAddress(server.ip().into()))?;
        let mut stream = StreamOwned::new(connection, socket);

        // An HTTP/1.0 response is not chunked, and ends when the connection closes.
        let head = format!("{method} {path} HTTP/1.0\r\nHost: {server}\r\nContent-Type: {content_type}\r\n");
        stream.write_all(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;

        let mut response = String::new();
        stream
            .read_to_string(&mut response)
            .with_context(|| format!("no response to {method} {path} from {server}"))?;

        let (head, body) =
            response.split_once("\r\n\r\n").with_context(|| format!("invalid HTTP response: {response:?}"))?;
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.with_context(|| format!("no status in {head:?}"))?;
        Ok((status, body.to_owned()))
    }

    fn config(&self) -> Result<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.ca)?)?;

        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let Some(KeyPairFiles { certificate, key }) = self.client else {
            return Ok(builder.with_no_client_auth());
        };

        let certificate = CertificateDer::from_pem_file(certificate)?;
        let key = PrivateKeyDer::from_pem_file(key)?;
        Ok(builder.with_client_auth_cert(vec![certificate], key)?)
    }
}
