//! The sockets, addresses and name of a node's host.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use super::DaemonError;

pub(super) fn bind(address: SocketAddr) -> Result<UdpSocket, DaemonError> {
    UdpSocket::bind(address).map_err(|source| DaemonError::Listen {
        what: "QUIC",
        address,
        flag: "--listen",
        source,
    })
}

pub(super) fn local_address(socket: &UdpSocket, asked: SocketAddr) -> Result<SocketAddr, DaemonError> {
    socket.local_addr().map_err(|source| DaemonError::Listen {
        what: "QUIC",
        address: asked,
        flag: "--listen",
        source,
    })
}

/// Returns the address to tell others: the listening one, or if that is unspecified, the one that routes
/// outwards.
pub(super) fn advertised(listening: SocketAddr) -> SocketAddr {
    if !listening.ip().is_unspecified() {
        return listening;
    }
    // Connecting a UDP socket sends nothing. It asks the system for the source address.
    let outward = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| {
        socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9))?;
        socket.local_addr()
    });
    let ip = outward.map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |address| address.ip());
    SocketAddr::new(ip, listening.port())
}

pub(super) fn host_of(address: &str) -> Option<String> {
    let (host, _) = address.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']).to_owned())
}

/// Returns the host's name as a DNS label.
pub(super) fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .or_else(|_| std::env::var("HOSTNAME").map_err(std::io::Error::other));
    let name = name.unwrap_or_default().trim().to_lowercase();
    let first = name.split('.').next().unwrap_or_default();
    let label: String = first.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let label = label.trim_matches('-').chars().take(63).collect::<String>();
    if driftless_core::name::is_label(&label) { label } else { "node".to_owned() }
}
