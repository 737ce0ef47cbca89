//! Archived profile revisions, stored as Profiles named `<profile>.<revision>` with lifecycle `Archived`.
//!
//! An archive lets a node load a revision with one read. Its content is verified against the revision hash, so if it is
//! edited or deleted the node merely falls back to searching the profile's history.

use driftless_core::name::{Document, Kind};
use driftless_core::resolve::{REVISION_SHORT_DIGITS, revision};
use driftless_model::meta::{RawResource, ResourceMut};
use driftless_model::resources::profile::{ProfileLifecycle, ProfileSpecMut};
use serde_json::{Value, json};

/// Returns the document name of a revision's archive, or `None` if the revision is too short or the name too long.
pub(crate) fn name(profile: &Document, revision: &str) -> Option<Document> {
    let name = format!("{}.{}", profile.name(), revision.get(..REVISION_SHORT_DIGITS)?);
    Document::new(Kind::Profile, profile.namespace(), &name).ok()
}

/// If a document is named like an archive, returns the profile and revision that it archives.
pub(crate) fn origin(archive: &Document) -> Option<(Document, &str)> {
    let (profile, revision) = archive.name().rsplit_once('.').filter(|_| archive.kind() == Kind::Profile)?;
    let profile = Document::new(Kind::Profile, archive.namespace(), profile).ok()?;
    (revision.len() == REVISION_SHORT_DIGITS && revision.bytes().all(|digit| digit.is_ascii_hexdigit()))
        .then_some((profile, revision))
}

/// Builds the archive resource for a profile spec.
pub(crate) fn packed(spec: &Value) -> Value {
    let mut spec = spec.as_object().cloned().unwrap_or_default();
    spec.remove("revision");
    spec.remove("rollout");
    spec.insert("lifecycle".to_owned(), json!(ProfileLifecycle::Archived));
    json!({"spec": spec})
}

/// Returns a spec with the lifecycle `Archived`, which is the target of a profile's deletion in waves.
pub(crate) fn retired(spec: &Value) -> Value {
    ResourceMut::new(&mut packed(spec)).spec().take()
}

/// Returns the spec in an archive if it hashes to the `wanted` revision. The original lifecycle is recovered by trying
/// each value.
pub(crate) fn unpacked(archive: &Value, wanted: &str) -> Option<Value> {
    let mut spec = RawResource::new(archive).spec().as_object()?.clone();
    spec.remove("lifecycle").filter(|lifecycle| lifecycle == ProfileLifecycle::Archived.as_str())?;
    let mut spec = Value::Object(spec);
    ProfileSpecMut::new(&mut spec).pin(wanted);
    let mut lifecycles =
        [ProfileLifecycle::Published, ProfileLifecycle::Draft, ProfileLifecycle::Archived].into_iter();
    while !revision(&spec).starts_with(wanted) {
        ProfileSpecMut::new(&mut spec).set_lifecycle(&lifecycles.next()?);
    }
    Some(spec)
}
