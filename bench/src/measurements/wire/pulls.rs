//! Many clients pull one image, alternately from a hub and from the reference registry (`docker-registry`).

use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use driftless::client::{ClientRequest, NodeClient};
use driftless::content::Digest;
use driftless::content::oci::{OciManifest, Platforms};
use driftless::identity::{ADMIN_KUBECONFIG, ClientConfig, read_kubeconfig};
use driftless_core::testing::random::Random;
use driftless_model::v1::tokens::{AccessTokenRequest, CreateTokenRequest};
use serde_json::json;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::options::BenchOptions;
use crate::report::samples::Samples;
use crate::report::{ResultTable, Section};
use crate::rig::common::ANY;
use crate::rig::fleet::HubProgram;
use crate::rig::process::{cpu_seconds, resident};

const REFERENCE: &str = "docker-registry";
const LAYERS: usize = 4;
const MB: usize = 1_000_000;
const MIB: f64 = (1 << 20) as f64;

/// A running registry that serves the test image, and how to reach it.
struct RegistryUnderTest {
    pid: u32,
    access: ClientConfig,
    /// URL path of the image's repository.
    path: String,
}

pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let (clients, bytes, rounds) = options.size((10, 2 * MB, 1), (200, 20 * MB, 5));
    let about = format!(
        "{clients} clients pull one image of {} MB at once, over TLS on loopback; {rounds} rounds in turns",
        bytes / MB
    );
    let mut section = Section::new("pulls", about);
    if std::process::Command::new(REFERENCE).arg("--version").output().is_err() {
        eprintln!("skipped: {REFERENCE} is not on the PATH");
        return Ok(section);
    }
    let (scratch, program) = (options.scratch()?, options.program()?);
    let dir = scratch.path();
    let columns = tokio::runtime::Runtime::new()?.block_on(async {
        let hub = HubProgram::start(&program, dir, "hub", None).await?;
        let (_child, reference) = start_reference(dir, bytes).await?;
        let servers = [mirror(&hub, &program, dir, &reference).await?, reference];
        let mut taken = [vec![], vec![]];
        let idle = [resident(servers[0].pid)?.total, resident(servers[1].pid)?.total];
        for _ in 0..rounds {
            for (server, taken) in servers.iter().zip(&mut taken) {
                taken.push(round(server, clients, bytes).await?);
            }
        }
        let column = |at: usize| {
            let median =
                |field: usize| taken[at].iter().map(|round| round[field]).collect::<Samples>().median();
            let peak = resident(servers[at].pid)?.peak;
            anyhow::Ok([median(0), median(1), Some(idle[at] as f64 / MIB), Some(peak as f64 / MIB)])
        };
        anyhow::Ok([column(0)?, column(1)?])
    })?;
    let mut table = ResultTable::new("pulls", vec!["Driftless".to_owned(), REFERENCE.to_owned()]);
    let rows =
        ["until all have the image, s", "CPU of the server, s", "memory before, MiB", "memory at most, MiB"];
    for (at, row) in rows.into_iter().enumerate() {
        table.row(row, columns.iter().map(|column| column[at]).collect());
    }
    section.table(table);
    Ok(section)
}

/// Has every client pull the image once, concurrently. Returns the elapsed seconds and the server's CPU seconds.
async fn round(server: &RegistryUnderTest, clients: usize, bytes: usize) -> anyhow::Result<[f64; 2]> {
    let (cpu, begun) = (cpu_seconds(server.pid)?, Instant::now());
    let mut pulls = JoinSet::new();
    for _ in 0..clients {
        pulls.spawn(pull(NodeClient::new(&server.access)?, server.path.clone()));
    }
    for pulled in pulls.join_all().await {
        ensure!(pulled? >= bytes, "a client got too few bytes");
    }
    Ok([begun.elapsed().as_secs_f64(), cpu_seconds(server.pid)? - cpu])
}

async fn pull(client: NodeClient, path: String) -> anyhow::Result<usize> {
    let digest = client.json(ClientRequest::get(&format!("{path}/tags/list"))).await?["tags"][0].clone();
    let manifest = format!("{path}/manifests/sha256:{}", digest.as_str().context("a tag")?);
    let manifest = OciManifest::parse(client.text(ClientRequest::get(&manifest)).await?.as_bytes())
        .map_err(anyhow::Error::msg)?;
    let blobs: Vec<Digest> = manifest.children(&Platforms::new()).map(|blob| blob.digest).collect();
    let mut bytes = 0;
    for digest in blobs {
        let mut download = client.download(&format!("{path}/blobs/{digest}")).await?;
        while let Some(part) = download.next().await? {
            bytes += part.len();
        }
    }
    Ok(bytes)
}

/// Starts the reference registry with the hub's certificate, without authentication or access log.
async fn start_reference(dir: &Path, bytes: usize) -> anyhow::Result<(Child, RegistryUnderTest)> {
    write_image(&dir.join("registry/docker/registry/v2"), bytes)?;
    let address = TcpListener::bind(ANY)?.local_addr()?;
    let tls =
        json!({"certificate": dir.join("hub/identity/node.pem"), "key": dir.join("hub/identity/node.key")});
    let settings = json!({
        "version": "0.1", "log": {"level": "error", "accesslog": {"disabled": true}},
        "http": {"addr": address, "tls": tls}, "storage": {"filesystem": {"rootdirectory": dir.join("registry")}},
    });
    std::fs::write(dir.join("registry.yaml"), settings.to_string())?;
    let child =
        Command::new(REFERENCE).arg("serve").arg(dir.join("registry.yaml")).kill_on_drop(true).spawn()?;
    let access = ClientConfig {
        server: format!("https://{address}"),
        ..read_kubeconfig(&dir.join("hub").join(ADMIN_KUBECONFIG), None)?
    };
    let client = NodeClient::new(&access)?;
    let ready = async {
        while client.text(ClientRequest::get("/v2/")).await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(30), ready).await.context("a registry that does not get ready")?;
    let pid = child.id().context("the registry has ended")?;
    Ok((child, RegistryUnderTest { pid, access, path: "/v2/till".to_owned() }))
}

/// Writes an incompressible image directly into the reference registry's storage, tagged with its own digest.
///
/// The image uses Docker's media types, because that registry serves an OCI manifest only to clients that ask for that
/// type.
fn write_image(root: &Path, bytes: usize) -> anyhow::Result<()> {
    let write = |path: String, bytes: &[u8]| {
        let path = root.join(path);
        path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::write(path, bytes))
    };
    let add = |media_type: &str, bytes: &[u8], folder: &str| {
        let (digest, hex) = (Digest::of(bytes), Digest::of(bytes).hex());
        write(format!("blobs/sha256/{}/{hex}/data", &hex[..2]), bytes)?;
        write(format!("repositories/till/{folder}/sha256/{hex}/link"), digest.to_string().as_bytes())?;
        anyhow::Ok(
            json!({"mediaType": format!("application/vnd.docker.{media_type}"), "digest": digest, "size": bytes.len()}),
        )
    };
    let mut random = Random::new(3);
    let mut layers = vec![];
    for size in [bytes / LAYERS; LAYERS] {
        let layer: Vec<u8> =
            std::iter::repeat_with(|| random.bits().to_le_bytes()).flatten().take(size).collect();
        layers.push(add("image.rootfs.diff.tar.gzip", &layer, "_layers")?);
    }
    let config = add("container.image.v1+json", b"{}", "_layers")?;
    let media_type = "application/vnd.docker.distribution.manifest.v2+json";
    let manifest =
        json!({"schemaVersion": 2, "mediaType": media_type, "config": config, "layers": layers}).to_string();
    add("", manifest.as_bytes(), "_manifests/revisions")?;
    let digest = Digest::of(manifest.as_bytes());
    Ok(write(
        format!("repositories/till/_manifests/tags/{}/current/link", digest.hex()),
        digest.to_string().as_bytes(),
    )?)
}

/// Mirrors the image to the hub, and returns access to it with a viewer's token.
async fn mirror(
    hub: &HubProgram,
    program: &Path,
    dir: &Path,
    reference: &RegistryUnderTest,
) -> anyhow::Result<RegistryUnderTest> {
    let address = reference.access.server.trim_start_matches("https://");
    let mut command = Command::new(program);
    command.arg("--data-dir").arg(dir.join("hub")).env("SSL_CERT_FILE", dir.join("hub/identity/root.pem"));
    command.args(["registry", "mirror", &format!("{address}/till"), "--tags", "*"]).stdout(Stdio::null());
    ensure!(command.status().await?.success(), "the mirror failed");
    let puller = AccessTokenRequest {
        user: "puller".to_owned(),
        roles: vec!["viewer@default".to_owned()],
        ..Default::default()
    };
    let token = hub.operator.token(CreateTokenRequest::Access(puller)).await?;
    let own = read_kubeconfig(&dir.join("hub").join(ADMIN_KUBECONFIG), None)?;
    let access = ClientConfig { token: Some(token), client_cert_pem: None, client_key_pem: None, ..own };
    Ok(RegistryUnderTest {
        pid: hub.program.pid()?,
        access,
        path: format!("/v2/default/{}/till", address.replace(':', "_")),
    })
}
