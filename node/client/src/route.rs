//! Connecting to a node's API, directly or through an HTTP or SOCKS proxy.

use std::error::Error;

use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use tokio::net::TcpStream;
use tower_service::Service as _;

use crate::endpoint::Endpoint;

/// A kubeconfig's connection settings for a node: its TLS server name and proxy.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ConnectionRoute {
    /// The name in the node's certificate, if it is not the host of the URL.
    pub server_name: Option<String>,
    /// The proxy.
    pub proxy: Option<Proxy>,
}

/// A proxy that tunnels the connection. It sees only the node's address and encrypted bytes.
#[derive(Debug, Clone, PartialEq)]
pub enum Proxy {
    /// An HTTP proxy with `CONNECT`.
    Http(Uri),
    /// A SOCKS proxy of version 5.
    Socks(Uri),
}

impl Proxy {
    /// Parses the `proxy-url` of a kubeconfig.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        let uri: Uri = url.parse().map_err(|_| "is not a URL such as http://proxy:3128")?;
        if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) {
            return Err("has a user; the command line uses only proxies without a login");
        }
        match uri.scheme_str() {
            Some("http") => Ok(Self::Http(uri)),
            Some("socks5" | "socks5h") if uri.port().is_some() => Ok(Self::Socks(uri)),
            Some("socks5" | "socks5h") => Err("has no port, as in socks5://proxy:1080"),
            _ => Err("names a proxy that is neither http:// nor socks5://"),
        }
    }
}

impl ConnectionRoute {
    /// Opens a TCP connection to a node, through the proxy if there is one. The error message includes all causes.
    pub(crate) async fn dial(&self, endpoint: &Endpoint) -> Result<TcpStream, String> {
        let Some(proxy) = &self.proxy else {
            let address = (endpoint.host(), endpoint.port());
            return TcpStream::connect(address).await.map_err(|error| error.to_string());
        };
        let node = format!("https://{}", endpoint.authority());
        let node: Uri = node.parse().map_err(|error| format!("{node}: {error}"))?;
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        let stream = match proxy {
            Proxy::Http(proxy) => {
                let mut tunnel = Tunnel::new(proxy.clone(), connector);
                tunnel.call(node).await.map_err(|error| through(proxy, &error))?
            }
            Proxy::Socks(proxy) => {
                let mut socks = SocksV5::new(proxy.clone(), connector);
                socks.call(node).await.map_err(|error| through(proxy, &error))?
            }
        };
        Ok(stream.into_inner())
    }
}

fn through(proxy: &Uri, error: &dyn Error) -> String {
    let mut text = format!("through the proxy {proxy}: {error}");
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(&format!(": {cause}"));
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn proxies_are_used_or_refused_with_the_reason() {
        assert!(matches!(Proxy::parse("http://proxy:3128"), Ok(Proxy::Http(_))));
        assert!(matches!(Proxy::parse("socks5://[::1]:1080"), Ok(Proxy::Socks(_))));
        for (url, why) in [
            ("https://proxy", "neither"),
            ("proxy:3128", "neither"),
            ("socks5://proxy", "no port"),
            ("http://mia:secret@proxy", "has a user"),
            ("http://a b", "not a URL"),
        ] {
            assert!(Proxy::parse(url).unwrap_err().contains(why), "{url}");
        }
    }

    #[tokio::test]
    async fn an_http_proxy_gets_the_address_of_the_node() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://{}", listener.local_addr().unwrap());
        let route =
            ConnectionRoute { proxy: Some(Proxy::parse(&proxy).unwrap()), ..ConnectionRoute::default() };
        let answer = |answer: &'static str| async {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut head = vec![0; 1_024];
            let read = client.read(&mut head).await.unwrap();
            client.write_all(answer.as_bytes()).await.unwrap();
            (String::from_utf8(head[..read].to_vec()).unwrap(), client)
        };
        let endpoint = Endpoint::parse("https://hub.example").unwrap();

        let ((head, mut node), stream) =
            tokio::join!(answer("HTTP/1.1 200 OK\r\n\r\n"), route.dial(&endpoint));
        assert!(head.starts_with("CONNECT hub.example:443 HTTP/1.1\r\n"), "{head}");
        node.write_all(b"hello").await.unwrap();
        let mut told = [0; 5];
        stream.unwrap().read_exact(&mut told).await.unwrap();
        assert_eq!(&told, b"hello");

        let (_, refused) = tokio::join!(answer("HTTP/1.1 407 No\r\n\r\n"), route.dial(&endpoint));
        let refused = refused.unwrap_err();
        assert!(refused.contains(&proxy) && refused.contains("authorization required"), "{refused}");
    }
}
