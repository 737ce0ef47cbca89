//! JSON pointers (RFC 6901). Within a key, `~0` escapes `~` and `~1` escapes `/`.

use std::borrow::Cow;

/// Escapes a key for a pointer.
pub fn escape(key: &str) -> Cow<'_, str> {
    if key.bytes().any(|byte| matches!(byte, b'~' | b'/')) {
        key.replace('~', "~0").replace('/', "~1").into()
    } else {
        key.into()
    }
}

/// Restores the key from its escaped form in a pointer.
pub fn unescape(part: &str) -> Cow<'_, str> {
    if part.bytes().any(|byte| byte == b'~') {
        part.replace("~1", "/").replace("~0", "~").into()
    } else {
        part.into()
    }
}

/// Returns whether every `~` begins a valid escape.
pub fn is_escaped(pointer: &str) -> bool {
    pointer.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']))
}

/// Returns the keys of a pointer, outermost first.
pub fn keys(pointer: &str) -> impl Iterator<Item = Cow<'_, str>> {
    pointer.split('/').skip(1).map(unescape)
}

/// Returns the pointer to `key` in the value at `pointer`.
pub fn below(pointer: &str, key: &str) -> String {
    let mut below = String::with_capacity(pointer.len() + 1 + key.len());
    below.push_str(pointer);
    below.push('/');
    below.push_str(&escape(key));
    below
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip_through_pointer() {
        let all = ["", "a", "~", "/", "~1", "~0/~", "a/b~c", "ü"];
        let pointer = all.iter().fold(String::new(), |pointer, key| below(&pointer, key));
        assert_eq!(pointer, "//a/~0/~1/~01/~00~1~0/a~1b~0c/ü");
        assert!(keys(&pointer).eq(all));
    }
}
