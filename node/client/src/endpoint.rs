//! The address of an API: the URL of a kubeconfig's cluster.

use std::net::IpAddr;

use crate::ClientError;

/// The parts of an `https` URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    url: String,
    host: String,
    port: u16,
    base: String,
}

impl Endpoint {
    /// Parses `https://HOST[:PORT][/BASE]`. A bare `HOST:PORT` means https. An IPv6 address may name a zone.
    pub(crate) fn parse(text: &str) -> Result<Self, ClientError> {
        let wrong = |why| ClientError::Url { url: text.to_owned(), why };
        let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
        if !scheme.eq_ignore_ascii_case("https") {
            return Err(wrong("a node's API supports only https; write https://"));
        }
        let printable = |c: char| c.is_ascii_graphic() && !matches!(c, '?' | '#' | '@' | '\\');
        if !rest.chars().all(printable) {
            return Err(wrong("it has characters that are invalid in an address"));
        }
        let (authority, base) = rest.split_once('/').unwrap_or((rest, ""));
        let base = base.trim_end_matches('/');
        let base = if base.is_empty() { String::new() } else { format!("/{base}") };
        let (host, port) = match authority.rsplit_once(':') {
            // An IPv6 address without brackets has no port.
            Some((host, _)) if host.contains(':') && !authority.starts_with('[') => (authority, None),
            Some((host, port)) if !port.contains(']') => (host, Some(port)),
            _ => (authority, None),
        };
        let port = match port {
            Some(port) => port.parse().map_err(|_| wrong("its port is not a number up to 65535"))?,
            None => 443,
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        // URLs percent-encode the `%` before an IPv6 zone id as `%25`.
        let host = host.replacen("%25", "%", 1);
        if host.is_empty() {
            return Err(wrong("it has no host; write https://HOST:PORT"));
        }
        let url = format!("https://{}{base}", authority_of(&host.replacen('%', "%25", 1), port));
        Ok(Self { url, host, port, base })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Returns the host without its IPv6 zone id, which is meaningful only on this machine.
    pub(crate) fn server_name(&self) -> &str {
        self.host.split('%').next().unwrap_or_default()
    }

    /// Returns the host and port as they appear in the `Host` header.
    pub(crate) fn authority(&self) -> String {
        authority_of(self.server_name(), self.port)
    }

    /// Returns whether the host is the local machine, by name or loopback address.
    pub(crate) fn is_local(&self) -> bool {
        let name = self.server_name();
        name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// Returns an API path below the URL's base.
    pub(crate) fn path(&self, path: &str) -> String {
        format!("{}{path}", self.base)
    }
}

fn authority_of(host: &str, port: u16) -> String {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    if port == 443 { host } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn urls_are_split_into_host_port_and_base() {
        let parts = |text: &str| {
            let endpoint = Endpoint::parse(text).unwrap();
            (endpoint.host().to_owned(), endpoint.port(), endpoint.path("/version"))
        };
        assert_eq!(parts("https://127.0.0.1:7421"), ("127.0.0.1".into(), 7421, "/version".into()));
        assert_eq!(parts("https://hub.example"), ("hub.example".into(), 443, "/version".into()));
        assert_eq!(parts("[::1]:7421"), ("::1".into(), 7421, "/version".into()));
        assert_eq!(parts("https://[::1]/api/"), ("::1".into(), 443, "/api/version".into()));
        assert_eq!(parts("HTTPS://hub.example:1"), ("hub.example".into(), 1, "/version".into()));
        assert_eq!(parts("::1"), ("::1".into(), 443, "/version".into()));
        for wrong in [
            "http://a",
            "https://",
            "https://:1",
            "a:99999",
            "https://a b",
            "https://a?b",
            "",
            "HTTP://a",
            "ftp://a",
        ] {
            assert!(Endpoint::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn ipv6_zone_is_used_only_for_connecting() {
        for text in ["fe80::1%lo", "https://[fe80::1%lo]", "https://[fe80::1%25lo]:443/"] {
            let endpoint = Endpoint::parse(text).unwrap();
            assert_eq!(endpoint.url(), "https://[fe80::1%25lo]", "{text}");
            assert_eq!((endpoint.host(), endpoint.server_name()), ("fe80::1%lo", "fe80::1"), "{text}");
            assert_eq!(endpoint.authority(), "[fe80::1]", "{text}");
        }
    }
}
