//! Container image references, with the grammar and defaults of Docker and containerd.

use std::fmt;
use std::str::FromStr;

use crate::Digest;

/// Registry used for an image reference that does not specify one.
pub const DEFAULT_REGISTRY: &str = "docker.io";
const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;

/// A normalised container image reference, so that `redis` and `docker.io/library/redis:latest` are equal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference {
    /// Host and port of the registry.
    pub registry: String,
    /// Repository path within the registry.
    pub repository: String,
    /// The tag. Only a reference with a digest lacks one.
    pub tag: Option<String>,
    /// The digest, which takes precedence over the tag.
    pub digest: Option<Digest>,
}

/// Error for a string that is not a valid image reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an image reference such as registry.example/shop/till:1.0: {1}")]
pub struct ReferenceError(String, &'static str);

impl FromStr for Reference {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        let wrong = |why| ReferenceError(text.to_owned(), why);
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => {
                (rest, Some(digest.parse().map_err(|_| wrong("its digest is not sha256"))?))
            }
            None => (text, None),
        };
        let (name, tag) = match rest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')) {
            Some((name, tag)) => (name, Some(tag)),
            None => (rest, digest.is_none().then_some("latest")),
        };
        let names_host =
            |first: &str| first == "localhost" || first.contains(['.', ':']) || first != first.to_lowercase();
        let (registry, path) =
            name.split_once('/').filter(|(first, _)| names_host(first)).unwrap_or((DEFAULT_REGISTRY, name));
        let registry = if registry == "index.docker.io" { DEFAULT_REGISTRY } else { registry };
        if registry.is_empty()
            || !registry.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte))
            || registry.starts_with('.')
        {
            return Err(wrong("its registry is not a host name"));
        }
        if name.len() > NAME_BYTES_MAX || !is_repository(path) {
            return Err(wrong(
                "a repository has lower-case letters and digits, with . _ - or / between them",
            ));
        }
        if !tag.is_none_or(is_tag) {
            return Err(wrong("a tag has up to 128 letters, digits and . _ -"));
        }
        let is_official = registry == DEFAULT_REGISTRY && !path.contains('/');
        let repository = if is_official { format!("library/{path}") } else { path.to_owned() };
        Ok(Self { registry: registry.to_owned(), repository, tag: tag.map(str::to_owned), digest })
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        self.tag.iter().try_for_each(|tag| write!(f, ":{tag}"))?;
        self.digest.iter().try_for_each(|digest| write!(f, "@{digest}"))
    }
}

/// Returns whether `text` is a valid OCI repository name.
pub fn is_repository(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX && text.split('/').all(is_component)
}

fn is_component(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator =
        |between: &str| matches!(between, "." | "_" | "__") || between.bytes().all(|byte| byte == b'-');
    text.starts_with(is_plain) && text.ends_with(is_plain) && text.split(is_plain).all(is_separator)
}

/// Returns whether `text` is a valid OCI tag.
pub fn is_tag(text: &str) -> bool {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.len() <= TAG_BYTES_MAX
        && text.starts_with(is_word)
        && text.chars().all(|c| is_word(c) || c == '.' || c == '-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_normalise_to_one_full_name() {
        let digest = Digest::of(b"");
        for (short, full) in [
            ("redis", "docker.io/library/redis:latest"),
            ("index.docker.io/redis:7.2-Alpine", "docker.io/library/redis:7.2-Alpine"),
            ("acme/till__a--b:1", "docker.io/acme/till__a--b:1"),
            ("localhost/till", "localhost/till:latest"),
            ("localhost:5000", "docker.io/library/localhost:5000"),
            ("[::1]:5000/a/b.c", "[::1]:5000/a/b.c:latest"),
            (&format!("r.example/till@{digest}"), &format!("r.example/till@{digest}")),
            (&format!("till:1@{digest}"), &format!("docker.io/library/till:1@{digest}")),
        ] {
            let reference = short.parse::<Reference>();
            assert_eq!(reference.as_ref().map(ToString::to_string).as_deref(), Ok(full));
            assert_eq!(full.parse(), reference);
        }
        for wrong in [
            "",
            "Till",
            "a//b",
            "a/../b",
            "./a",
            "a:",
            "a:-1",
            "a..b",
            "a b",
            "r.example/a?b",
            "a@sha256:0",
            "{{ x }}",
        ] {
            assert!(wrong.parse::<Reference>().is_err(), "{wrong}");
        }
    }
}
