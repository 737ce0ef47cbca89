//! Detection of a source's type, and reading of saved images: an OCI layout or a legacy `docker save` archive.
//!
//! Nothing is extracted to a path taken from an archive, which rules out path traversal.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use driftless_content::Digest;
use driftless_content::oci::{Descriptor, MANIFEST, MANIFEST_BYTES_MAX, Reference};
use driftless_format::archive::{self, ArchiveType, MemberIndex};
use driftless_format::limit;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tempfile::NamedTempFile;

use super::images::{BlobSourceReader, ImageSource};
use crate::cli::failure::CliError;

/// Index file of an OCI layout; `DOCKER_LIST` is its counterpart in a legacy Docker archive.
const INDEX: &str = "index.json";
const DOCKER_LIST: &str = "manifest.json";
/// Maximum total number of layers that the images of a legacy Docker archive may reference.
const LAYERS_MAX: usize = 65_536;

/// The type of a file or directory given to `catalog push`.
pub(super) enum PushSourceKind {
    Images(Archive),
    Chart,
    ChartFolder,
    Manifests,
    File,
}

/// Saved container images in an OCI layout or a legacy Docker archive.
pub(super) struct Archive {
    path: PathBuf,
    /// The files of a tar archive; `None` for a folder.
    members: Option<MemberIndex>,
    /// Cache of digests and sizes by byte range in the archive, since images share layers.
    hashed: BTreeMap<(u64, u64), (Digest, u64)>,
    /// Paths of the blobs whose file name is not their digest.
    files: BTreeMap<Digest, PathBuf>,
    /// Manifests generated for the images of a legacy Docker archive.
    generated: BTreeMap<Digest, Vec<u8>>,
    /// The unpacked copy of a compressed archive.
    _copy: Option<NamedTempFile>,
}

/// The `index.json` of an OCI layout, with its entries deserialized as `T`.
#[derive(Deserialize)]
struct OciLayoutIndex<T> {
    manifests: Option<Vec<T>>,
}

#[derive(Deserialize)]
struct Annotated {
    annotations: Option<ImageNames>,
}

#[derive(Deserialize)]
struct ImageNames {
    #[serde(rename = "io.containerd.image.name")]
    containerd: Option<String>,
    /// The OCI reference name, which may be a bare tag.
    #[serde(rename = "org.opencontainers.image.ref.name")]
    oci: Option<String>,
}

/// One image's entry in the `manifest.json` of a legacy Docker archive.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerArchiveImage {
    config: PathBuf,
    repo_tags: Option<Vec<String>>,
    layers: Vec<PathBuf>,
}

/// Detects the type of a source: archives by their content, and manifests by their file extension.
pub(super) fn identify(path: &Path) -> io::Result<PushSourceKind> {
    let metadata = path.metadata()?;
    if metadata.is_dir() && path.join("Chart.yaml").exists() {
        return Ok(PushSourceKind::ChartFolder);
    }
    if metadata.is_dir() && path.join("oci-layout").exists() {
        return Ok(PushSourceKind::Images(Archive::at(path, None, None)));
    }
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a file, chart or OCI layout; list the files individually"));
    }
    // A failed export leaves an empty file, and releases are immutable, so reject it now.
    if metadata.len() == 0 {
        return Err(io::Error::other("it is empty"));
    }
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    match archive::identify(path)? {
        ArchiveType::Images => {
            let mut copy = archive::is_gzip(File::open(path)?)?.then(NamedTempFile::new).transpose()?;
            if let Some(copy) = &mut copy {
                archive::decompress_images(path, copy)?;
            }
            let members = archive::index_images(copy.as_ref().map_or(path, NamedTempFile::path))?;
            Ok(PushSourceKind::Images(Archive::at(path, Some(members), copy)))
        }
        ArchiveType::Chart => Ok(PushSourceKind::Chart),
        ArchiveType::Other if ["yaml", "yml", "json"].iter().any(|known| extension == *known) => {
            Ok(PushSourceKind::Manifests)
        }
        ArchiveType::Other => Ok(PushSourceKind::File),
    }
}

impl Archive {
    fn at(path: &Path, members: Option<MemberIndex>, copy: Option<NamedTempFile>) -> Self {
        let path = copy.as_ref().map_or(path, NamedTempFile::path).to_owned();
        Self {
            path,
            members,
            hashed: BTreeMap::new(),
            files: BTreeMap::new(),
            generated: BTreeMap::new(),
            _copy: copy,
        }
    }

    /// Returns the images, each once for each of its names.
    pub(super) fn images(&mut self) -> io::Result<Vec<(Descriptor, Option<Reference>)>> {
        let mut images = vec![];
        if self.members.as_ref().is_some_and(|members| !members.contains_key(Path::new(INDEX))) {
            let all: Vec<DockerArchiveImage> = self.json(DOCKER_LIST)?;
            if all.iter().map(|saved| saved.layers.len()).sum::<usize>() > LAYERS_MAX {
                return Err(limit::exceeded(format!("they exceed the limit of {LAYERS_MAX} layers")));
            }
            for saved in all {
                let descriptor = self.make_manifest(&saved)?;
                let mut names: Vec<_> =
                    saved.repo_tags.iter().flatten().map(|name| name.parse().ok()).collect();
                names.resize(names.len().max(1), None);
                images.extend(names.into_iter().map(|name| (descriptor.clone(), name)));
            }
        } else {
            let descriptors = self.json::<OciLayoutIndex<Descriptor>>(INDEX)?.manifests.unwrap_or_default();
            let names = self.json::<OciLayoutIndex<Annotated>>(INDEX)?.manifests.unwrap_or_default();
            for (descriptor, Annotated { annotations }) in descriptors.into_iter().zip(names) {
                let name = annotations.and_then(|names| names.containerd.or(names.oci));
                let name = name.filter(|name| name.contains([':', '/'])).and_then(|name| name.parse().ok());
                images.push((descriptor, name));
            }
        }
        if images.is_empty() { Err(io::Error::other("it has none")) } else { Ok(images) }
    }

    /// Generates the OCI manifest that a legacy Docker archive lacks. Its digest differs from the image's digest in a
    /// registry.
    fn make_manifest(&mut self, saved: &DockerArchiveImage) -> io::Result<Descriptor> {
        let config = self.describe(&saved.config, "application/vnd.oci.image.config.v1+json")?;
        let mut layers = vec![];
        for layer in &saved.layers {
            let packing = if archive::is_gzip(self.file(layer)?)? { "+gzip" } else { "" };
            layers.push(self.describe(layer, &format!("application/vnd.oci.image.layer.v1.tar{packing}"))?);
        }
        let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers});
        let bytes = manifest.to_string().into_bytes();
        let descriptor = Descriptor {
            media_type: MANIFEST.to_owned(),
            digest: Digest::of(&bytes),
            size: Some(bytes.len() as u64),
        };
        self.generated.insert(descriptor.digest, bytes);
        Ok(descriptor)
    }

    fn describe(&mut self, name: &Path, media_type: &str) -> io::Result<Descriptor> {
        let range = self.range(name)?;
        let (digest, size) = match self.hashed.get(&range) {
            Some(hashed) => *hashed,
            None => Digest::of_reader(self.file(name)?)?,
        };
        self.hashed.insert(range, (digest, size));
        self.files.insert(digest, name.to_owned());
        Ok(Descriptor { media_type: media_type.to_owned(), digest, size: Some(size) })
    }

    fn json<T: DeserializeOwned>(&self, name: &str) -> io::Result<T> {
        let bytes = limit::read(self.file(Path::new(name))?, MANIFEST_BYTES_MAX);
        let bytes = bytes.map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
        Ok(serde_json::from_slice(&bytes)?)
    }

    fn file(&self, name: &Path) -> io::Result<BlobSourceReader> {
        if self.members.is_none() {
            let path = self.path.join(name);
            // Opening a pipe or a device here could block, or read for ever.
            if !path.metadata()?.is_file() {
                return Err(io::Error::other(format!("{} is not a regular file", name.display())));
            }
            return Ok(Box::new(File::open(path)?));
        }
        let (offset, length) = self.range(name)?;
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(offset))?;
        Ok(Box::new(file.take(length)))
    }

    /// Returns the offset and the length of a file in a tar archive.
    fn range(&self, name: &Path) -> io::Result<(u64, u64)> {
        let range = self.members.as_ref().and_then(|members| members.get(&archive::normalized(name)));
        range
            .copied()
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("it lacks {}", name.display())))
    }
}

impl ImageSource for Archive {
    fn open(&self, blob: &Descriptor) -> Result<BlobSourceReader, CliError> {
        if let Some(made) = self.generated.get(&blob.digest) {
            return Ok(Box::new(io::Cursor::new(made.clone())));
        }
        let usual = Path::new("blobs/sha256").join(blob.digest.hex());
        self.file(self.files.get(&blob.digest).unwrap_or(&usual)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => CliError::Refused(format!(
                "the saved images lack {}; if they are of some platforms only, name these with --platform",
                blob.digest
            )),
            _ => CliError::io("read", self.path.display().to_string(), error),
        })
    }
}
