//! Raw TLS connections to a node's API, which tests keep open and write to directly.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use driftless::identity::{ClientPem, https_client_config};
use rustls_pki_types::ServerName;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Opens a TCP connection from the local address `from`. Port 0 selects any port.
pub(crate) async fn connect(api: SocketAddr, from: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(from)?;
    socket.connect(api).await
}

/// Performs the TLS handshake with a node, trusting the CA certificate in its `identity` directory.
pub(crate) async fn handshake(
    identity: &Path,
    client: Option<ClientPem<'_>>,
    stream: TcpStream,
) -> std::io::Result<TlsStream<TcpStream>> {
    let root = std::fs::read_to_string(identity.join("root.pem")).unwrap();
    let config = https_client_config(&root, client).unwrap();
    let name = ServerName::from(stream.peer_addr()?.ip());
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Opens a TLS connection with the node's operator certificate.
pub(crate) async fn as_operator(identity: &Path, api: SocketAddr) -> std::io::Result<TlsStream<TcpStream>> {
    let read = |name: &str| std::fs::read_to_string(identity.join(name)).unwrap();
    let certificates = read("operator.pem");
    let key = read("operator.key");
    let client = ClientPem { certificates: &certificates, key: &key };
    let stream = connect(api, SocketAddr::from(([127, 0, 0, 1], 0))).await?;
    handshake(identity, Some(client), stream).await
}

/// Reads until the end of the HTTP response headers or of the connection, and returns what was read.
pub(crate) async fn read_response(stream: &mut TlsStream<TcpStream>) -> String {
    let mut response = vec![];
    let mut part = [0; 4_096];
    while !response.windows(4).any(|end| end == b"\r\n\r\n") {
        match stream.read(&mut part).await {
            Ok(0) | Err(_) => break,
            Ok(read) => response.extend_from_slice(&part[..read]),
        }
    }
    String::from_utf8_lossy(&response).into_owned()
}
