//! Appends JSON to a buffer piece by piece, for output that differs too little from a stored value to copy that.

use serde::Serialize;
use serde_json::Value;

/// Appends a value.
pub(crate) fn write_json(out: &mut Vec<u8>, value: &(impl Serialize + ?Sized)) {
    serde_json::to_writer(out, value).expect("a value is JSON, and memory takes it");
}

/// Appends a key of an object, and its colon.
pub(crate) fn write_key(out: &mut Vec<u8>, key: &str) {
    write_json(out, key);
    out.push(b':');
}

/// Appends a member of an object, and a comma.
pub(crate) fn write_member(out: &mut Vec<u8>, key: &str, value: &(impl Serialize + ?Sized)) {
    write_key(out, key);
    write_json(out, value);
    out.push(b',');
}

/// Appends an object with these members.
pub(crate) fn write_object<'a>(out: &mut Vec<u8>, members: impl Iterator<Item = (&'a String, &'a Value)>) {
    out.push(b'{');
    members.for_each(|(key, value)| write_member(out, key, value));
    close_object(out);
}

/// Ends an object after its last [`write_member`].
pub(crate) fn close_object(out: &mut Vec<u8>) {
    out.pop_if(|last| *last == b',');
    out.push(b'}');
}

/// Returns the members of an object. Other values have none.
pub(crate) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}
