//! The sockets, addresses and name of a node's host.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use driftless_identity::is_address;

use super::DaemonError;

/// Value of `advertise` that makes a hub forget the addresses of earlier starts.
const AUTO: &str = "auto";

/// A hub's parsed `--advertise` setting.
#[derive(Debug, Clone)]
pub(super) struct Advertise {
    /// The addresses that this start was given: empty for `auto`, and `None` without the setting.
    given: Option<Vec<String>>,
    /// The default address, derived from the QUIC socket.
    automatic: String,
}

impl Advertise {
    /// Parses the setting. An address without a port, or with port 0, gets the listening port.
    pub(super) fn new(setting: &[String], listening: SocketAddr) -> Result<Self, DaemonError> {
        let parse = |address: &String| {
            let host = address.strip_suffix(":0").unwrap_or(address);
            let with_port = match address.parse::<IpAddr>() {
                Ok(ip) => SocketAddr::new(ip, listening.port()).to_string(),
                Err(_) => format!("{host}:{}", listening.port()),
            };
            let valid = [address.clone(), with_port].into_iter().find(|text| is_address(text));
            valid.filter(|_| address != AUTO).ok_or_else(|| {
                DaemonError::Stopped(format!(
                    "--advertise must be HOST:PORT, or only {AUTO}, not {address:?}"
                ))
            })
        };
        let given = match setting {
            [] => None,
            [only] if only == AUTO => Some(vec![]),
            addresses => Some(addresses.iter().map(parse).collect::<Result<_, _>>()?),
        };
        Ok(Self { given, automatic: outward_address(listening).to_string() })
    }

    /// Returns the addresses that an operator has set, at this start or at an earlier one.
    pub(super) fn explicit(&self, remembered: Option<Vec<String>>) -> Option<Vec<String>> {
        self.given.clone().or(remembered).filter(|addresses| !addresses.is_empty())
    }

    /// Returns the addresses to advertise.
    pub(super) fn addresses(&self, remembered: Option<Vec<String>>) -> Vec<String> {
        self.explicit(remembered).unwrap_or_else(|| vec![self.automatic.clone()])
    }
}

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

/// Returns the address to advertise: the listening address or, for a wildcard, the source address of the default route.
fn outward_address(listening: SocketAddr) -> SocketAddr {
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

pub(super) fn hosts_of(addresses: &[String]) -> Vec<String> {
    let hosts = addresses.iter().filter_map(|address| address.rsplit_once(':'));
    hosts.map(|(host, _)| host.trim_matches(['[', ']']).to_owned()).collect()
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
