//! Archives: revisions of a profile, kept as archived Profiles named `<profile>.<revision>`.
//!
//! With an archive, a node finds a revision by one read. It checks the content against the revision. So an edited
//! or deleted archive only makes the node search the profile's history.

use driftless_core::name::{Document, Kind};
use driftless_core::resolve::{REVISION_SHORT_DIGITS, revision};
use serde_json::{Value, json};

/// Returns the archive of a revision, or `None` if the revision is too short or the name too long.
pub(crate) fn name(profile: &Document, revision: &str) -> Option<Document> {
    let name = format!("{}.{}", profile.name(), revision.get(..REVISION_SHORT_DIGITS)?);
    Document::new(Kind::Profile, profile.namespace(), &name).ok()
}

/// Returns the profile and the revision, if a document has the name of an archive.
pub(crate) fn origin(archive: &Document) -> Option<(Document, &str)> {
    let (profile, revision) = archive.name().rsplit_once('.').filter(|_| archive.kind() == Kind::Profile)?;
    let profile = Document::new(Kind::Profile, archive.namespace(), profile).ok()?;
    (revision.len() == REVISION_SHORT_DIGITS && revision.bytes().all(|digit| digit.is_ascii_hexdigit()))
        .then_some((profile, revision))
}

/// Returns the archive of a spec, as a resource.
pub(crate) fn packed(spec: &Value) -> Value {
    let mut spec = spec.as_object().cloned().unwrap_or_default();
    spec.remove("revision");
    spec.insert("lifecycle".to_owned(), json!("Archived"));
    json!({"spec": spec})
}

/// Returns the spec in an archive, if it has the wanted revision. The revision tells which lifecycle it had.
pub(crate) fn unpacked(archive: &Value, wanted: &str) -> Option<Value> {
    let mut spec = archive["spec"].as_object()?.clone();
    spec.remove("lifecycle").filter(|lifecycle| lifecycle == "Archived")?;
    spec.insert("revision".to_owned(), json!(wanted));
    let mut spec = Value::Object(spec);
    let mut lifecycles = ["Published", "Draft", "Archived"].into_iter();
    while !revision(&spec).starts_with(wanted) {
        spec["lifecycle"] = json!(lifecycles.next()?);
    }
    Some(spec)
}
