//! Query parameters that several commands share.

use crate::cli::failure::CliError;

/// Returns a random id for the `batch` parameter if a command makes several changes, so that `revert --all` can find
/// them.
pub(in crate::cli) fn batch(changes: usize) -> Result<Option<String>, CliError> {
    let random = |error| CliError::Refused(format!("cannot get random bytes from the system: {error}"));
    (changes > 1).then(|| Ok(format!("{:016x}", getrandom::u64().map_err(random)?))).transpose()
}
