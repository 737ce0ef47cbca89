//! `--automerge FILE` saves a resource or an entry, with its history, as an Automerge file.

use std::path::Path;

use driftless_model::request::RequestPath;

use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::print;
use crate::cli::whole_file::AtomicOutputFile;

/// The first bytes of every Automerge file.
const MAGIC: [u8; 4] = [0x85, 0x6f, 0x4a, 0x83];

/// Downloads the export of `path` to a file, or to standard output if the file is `-`.
pub(in crate::cli::commands) async fn save(
    session: &CliSession,
    path: RequestPath,
    file: &Path,
) -> Result<(), CliError> {
    let mut download = session.client.download(path.with("format", "automerge").as_str()).await?;
    let mut bytes = Vec::new();
    while let Some(chunk) = download.next().await? {
        bytes.extend_from_slice(&chunk);
    }
    // Older nodes ignore the parameter, and respond with JSON.
    if !bytes.starts_with(&MAGIC) {
        return Err(CliError::unexpected_response("the export", "it is not an Automerge file"));
    }
    if file == Path::new("-") {
        return print::bytes(&bytes);
    }
    let mut file = AtomicOutputFile::create(file, 0o666)?;
    file.write(&bytes)?;
    file.finish()
}
