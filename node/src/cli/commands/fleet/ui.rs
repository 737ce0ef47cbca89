//! `ui` opens a node's web UI in a browser, already signed in.
//!
//! Browsers do not support Ed25519 in TLS, so they can neither verify a node nor present a client certificate. This
//! command does both: it creates a login session, and proxies loopback connections to the node. The proxied connections
//! carry no credentials of their own, so other users of this machine gain no access through them.

use std::net::Ipv4Addr;
use std::process::Stdio;
use std::sync::Arc;

use clap::Args;
use driftless_model::v1::session::UiSessionRequest;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::cli::client::NodeClient;
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::{note, print};

/// Maximum number of concurrent browser connections; further ones wait.
const CONNECTIONS_MAX: usize = 512;

/// Open the web UI in a browser, signed in with your credentials
///
/// The command prints a local URL and serves it until Ctrl-C. The URL signs in one browser, for at most 8 hours. Set
/// BROWSER to open it with another program.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless ui
  driftless ui --no-browser --port 8080")]
pub struct Ui {
    /// Only print the address
    #[arg(long)]
    pub no_browser: bool,
    /// The port on 127.0.0.1 [default: a free port]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    pub port: u16,
}

/// A loopback proxy from the local browser to a node's web UI.
pub(in crate::cli) struct WebUiProxy {
    /// The sign-in URL, which contains the session token.
    pub(in crate::cli) url: String,
    listener: TcpListener,
    node: Arc<NodeClient>,
}

impl Ui {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let proxy = WebUiProxy::open(session, self.port).await?;
        print::out(&format!("{}\n", proxy.url))?;
        if !self.no_browser {
            let usual = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
            let program = std::env::var("BROWSER")
                .ok()
                .filter(|name| !name.is_empty())
                .unwrap_or_else(|| usual.to_owned());
            let mut browser = tokio::process::Command::new(&program);
            // Ctrl-C must not reach the browser.
            if let Err(error) = browser.arg(&proxy.url).stdin(Stdio::null()).process_group(0).spawn() {
                note::note(&format!("{program} does not start ({error}); open the address yourself."));
            }
        }
        note::note("The web UI is available while this command runs. Ctrl-C stops it.");
        proxy.serve().await
    }
}

impl WebUiProxy {
    pub(in crate::cli) async fn open(session: &CliSession, port: u16) -> Result<Self, CliError> {
        let failed = |error| CliError::io("listen on", format!("port {port}"), error);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
        let token = session.call(&UiSessionRequest).await?.body.token;
        if token.is_empty() {
            return Err(CliError::unexpected_response("a sign-in", "it has no token"));
        }
        let mut url = format!(
            "http://{}{}#session={token}",
            listener.local_addr().map_err(failed)?,
            session.client.path("/ui/")
        );
        if session.namespace != "default" {
            url += &format!("&namespace={}", session.namespace);
        }
        Ok(Self { url, listener, node: Arc::new(session.client.anonymous()) })
    }

    /// Proxies browser connections to the node. Returns only on an error.
    pub(in crate::cli) async fn serve(self) -> Result<(), CliError> {
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            if connections.len() >= CONNECTIONS_MAX {
                connections.join_next().await;
            }
            let (mut browser, _) = self
                .listener
                .accept()
                .await
                .map_err(|error| CliError::io("accept", "a connection", error))?;
            let node = Arc::clone(&self.node);
            connections.spawn(async move {
                let passed = async {
                    browser.set_nodelay(true)?;
                    let mut node = node.open_tls().await.map_err(std::io::Error::other)?;
                    tokio::io::copy_bidirectional(&mut browser, &mut node).await
                };
                // The web UI itself shows when the node is unreachable.
                if let Err(error) = passed.await {
                    tracing::debug!(%error, "a connection of the browser ended");
                }
            });
        }
    }
}
