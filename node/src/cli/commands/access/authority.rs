//! `authority` exports and imports the fleet's authority key, and signs requests on the machine that keeps it.

use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use driftless_fleet::clock::now_ms;
use driftless_format::limit::{self, FILE_BYTES_MAX};
use driftless_identity::{NodeIdentity, SecretKey, SigningRequest};
use driftless_model::request::RequestPath;
use serde_json::Value;

use crate::cli::arguments::Global;
use crate::cli::client::context::CliSession;
use crate::cli::data_dir::data_dir;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Keep the fleet's authority key offline, and sign with it
///
/// The authority key is needed only to enrol hubs and revoke keys.
///
/// A hub writes a signing request to a file. The machine with the key, which needs only this program, shows what the
/// request does and signs it. Any hub accepts the signed response. It is safe to lose a file, use it twice, or give it
/// to several hubs.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless authority export authority.key --remove --data-dir hub   # then restart the hub
  driftless revoke --site store-17 --prepare request                 # at any hub
  driftless authority request request                                # where a new hub tried to join
  driftless authority sign request response --key authority.key      # where the key is kept
  driftless authority accept response                                # at any hub
  driftless authority import authority.key --data-dir hub")]
pub enum Authority {
    /// Write the authority's key to a file that only its owner can read
    #[command(after_help = "\
Examples:
  driftless authority export authority.key --data-dir hub
  driftless authority export authority.key --remove --data-dir hub   # then restart the hub")]
    Export {
        /// The file to create; it must not exist
        file: PathBuf,
        /// Remove the key from the hub once the file is durable
        #[arg(long)]
        remove: bool,
    },
    /// Install the authority's key at a hub
    #[command(after_help = "\
Examples:
  driftless authority import authority.key --data-dir hub   # then restart the hub")]
    Import {
        /// The key file, which is left in place
        file: PathBuf,
    },
    /// Write the pending signing requests to a file: hubs waiting to join, and former keys to revoke
    #[command(after_help = "\
Examples:
  driftless authority request request")]
    Request {
        /// The file to write
        file: PathBuf,
    },
    /// Show a request and sign it; needs no hub and no network
    #[command(after_help = "\
Examples:
  driftless authority sign request response --key authority.key")]
    Sign {
        /// The file with the request
        request: PathBuf,
        /// The file to write the signed response to
        answer: PathBuf,
        /// The file with the authority's key, as `export` wrote it
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// Sign without asking for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Submit a signed response to a hub
    #[command(after_help = "\
Examples:
  driftless authority accept response")]
    Accept {
        /// The file with the signed response
        file: PathBuf,
    },
}

impl Authority {
    pub(in crate::cli) async fn run(self, global: &Global) -> Result<(), CliError> {
        match self {
            Self::Export { file, remove } => export(&data_dir(global), &file, remove),
            Self::Import { file } => import(&data_dir(global), &file),
            Self::Request { file } => {
                let request = CliSession::open(global)?.get(&RequestPath::new("/v1/authority")).await?;
                write_request(&file, &request)
            }
            Self::Sign { request, answer, key, yes } => sign(&request, &answer, &key, yes),
            Self::Accept { file } => {
                let signed = read_json(&file)?;
                if signed.get("toSign").is_some() {
                    return Err(CliError::Refused(format!(
                        "{file} is a request: where the authority's key is, run `driftless authority sign {file} ANSWER \
                         --key KEY`, and bring the answer here",
                        file = file.display()
                    )));
                }
                let answer =
                    CliSession::open(global)?.post(&RequestPath::new("/v1/authority"), &signed).await?;
                let count = |name: &str| answer[name].as_u64().unwrap_or_default();
                print::out(&format!(
                    "{} signed events imported, {} already known\n",
                    count("taken"),
                    count("known")
                ))
            }
        }
    }
}

fn export(dir: &Path, file: &Path, remove: bool) -> Result<(), CliError> {
    let mut node = NodeIdentity::load(dir)?;
    node.export_authority(dir, file, remove)?;
    let where_now = if remove {
        "it is no longer on this hub: restart the hub, and keep the file safe"
    } else {
        "this hub still has it; --remove deletes it here"
    };
    crate::cli::output::note::note(&format!(
        "the authority of fleet {} is in {}; {where_now}",
        node.fleet,
        file.display()
    ));
    Ok(())
}

fn import(dir: &Path, file: &Path) -> Result<(), CliError> {
    let mut node = NodeIdentity::load(dir)?;
    node.import_authority(dir, file)?;
    let name = node.display_name();
    crate::cli::output::note::note(&format!(
        "hub {name} has the authority of fleet {}; restart it",
        node.fleet
    ));
    Ok(())
}

/// Writes a signing request for the authority to a file, and prints the next steps.
pub(in crate::cli::commands) fn write_request(file: &Path, request: &Value) -> Result<(), CliError> {
    write(file, request)?;
    crate::cli::output::note::note(&format!(
        "{file} holds what the fleet's authority has to sign: where its key is, run `driftless authority sign {file} \
         ANSWER --key KEY`, then `driftless authority accept ANSWER` at a hub",
        file = file.display()
    ));
    Ok(())
}

fn sign(request: &Path, answer: &Path, key: &Path, yes: bool) -> Result<(), CliError> {
    let refused =
        |error: &dyn std::fmt::Display| CliError::Refused(format!("{}: {error}", request.display()));
    let signing_request = read_json(request)?;
    if signing_request.get("signed").is_some() {
        return Err(refused(&"this is signed already: run `driftless authority accept` with it at a hub"));
    }
    let signing_request: SigningRequest = serde_json::from_value(signing_request)
        .map_err(|error| refused(&format!("not a signing request to the fleet's authority: {error}")))?;
    let pem = std::fs::read_to_string(key)
        .map_err(|source| CliError::io("read", key.display().to_string(), source))?;
    let authority = SecretKey::from_pem(&pem)
        .map_err(|error| CliError::Refused(format!("{}: {error}", key.display())))?;
    let sentences = signing_request.sentences().map_err(|error| refused(&error))?;
    crate::cli::output::note::note(&format!("The authority of fleet {} is asked to", signing_request.fleet));
    sentences.iter().for_each(|sentence| crate::cli::output::note::note(&format!("- {sentence}")));
    if !yes && !confirmed()? {
        return Err(CliError::Refused(
            "nothing was signed, because the answer was not yes; --yes gives it beforehand".to_owned(),
        ));
    }
    let signed = signing_request.sign(&authority, now_ms() / 1_000).map_err(|error| refused(&error))?;
    write(answer, &serde_json::json!(signed))?;
    crate::cli::output::note::note(&format!(
        "signed: take {} to a hub, and run `driftless authority accept` there",
        answer.display()
    ));
    Ok(())
}

fn confirmed() -> Result<bool, CliError> {
    if std::io::stdin().is_terminal() {
        crate::cli::output::note::note("Sign all of it? Type yes:");
    }
    let mut line = String::new();
    // A longer line is not "yes".
    let read = std::io::stdin().lock().take(1 << 10).read_line(&mut line);
    read.map_err(|source| CliError::io("read", "standard input", source))?;
    Ok(line.trim() == "yes")
}

fn read_json(file: &Path) -> Result<Value, CliError> {
    let shown = file.display().to_string();
    let text = limit::read_file(file, FILE_BYTES_MAX)
        .map_err(|source| CliError::io("read", shown.clone(), source))?;
    serde_json::from_slice(&text).map_err(|error| CliError::Refused(format!("{shown} is invalid: {error}")))
}

fn write(file: &Path, value: &Value) -> Result<(), CliError> {
    std::fs::write(file, format!("{value:#}\n"))
        .map_err(|source| CliError::io("write", file.display().to_string(), source))
}
