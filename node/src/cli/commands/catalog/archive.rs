//! Tells what a file or folder is, and reads saved images: an OCI layout, or the older archive of `docker save`.
//!
//! The command unpacks nothing under a name that an archive gives.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::path::{Component, Path, PathBuf};

use driftless_content::Digest;
use driftless_content::oci::{Descriptor, MANIFEST, MANIFEST_BYTES_MAX, Reference};
use flate2::read::MultiGzDecoder;
use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::images::{Bytes, Images};
use super::items;
use crate::cli::failure::Failure;

const GZIP: &[u8] = &[0x1f, 0x8b];
/// The file at the top of an OCI layout, and that of Docker's older archive.
const INDEX: &str = "index.json";
const DOCKER_LIST: &str = "manifest.json";
/// Annotations with the name of an image. The second one may hold a bare tag.
const NAMES: [&str; 2] = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];

/// What a path holds.
pub(super) enum Found {
    Images(Archive),
    Chart,
    ChartFolder,
    Manifests,
    File,
}

/// Saved images.
pub(super) struct Archive {
    path: PathBuf,
    /// Place and length of each file in a tar file. A folder has none.
    places: Option<Places>,
    /// The files of blobs that are not named by their digest.
    files: BTreeMap<Digest, PathBuf>,
    /// Manifests that the command has made for Docker's older archive.
    made: BTreeMap<Digest, Vec<u8>>,
    /// The unpacked copy of a compressed archive.
    _copy: Option<NamedTempFile>,
}

type Places = BTreeMap<PathBuf, (u64, u64)>;

/// An image of Docker's older archive.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: PathBuf,
    repo_tags: Option<Vec<String>>,
    layers: Vec<PathBuf>,
}

/// Tells archives by their content, and manifests by their name.
pub(super) fn identify(path: &Path) -> io::Result<Found> {
    let metadata = path.metadata()?;
    if metadata.is_dir() && path.join("Chart.yaml").exists() {
        return Ok(Found::ChartFolder);
    }
    if metadata.is_dir() && path.join("oci-layout").exists() {
        return Ok(Found::Images(Archive::at(path, None, None)));
    }
    if !metadata.is_file() {
        return Err(io::Error::other("it is no file, chart or OCI layout; name the files one by one"));
    }
    // A failed export leaves such a file, and a release cannot be mended.
    if metadata.len() == 0 {
        return Err(io::Error::other("it is empty"));
    }
    let is_packed = starts_with(File::open(path)?, GZIP)?;
    let unpacked = || File::open(path).map(MultiGzDecoder::new);
    // Any other file is no tar file from its first bytes on.
    let places = match is_packed {
        true => places(tar::Archive::new(unpacked()?).entries()?),
        false => places(tar::Archive::new(File::open(path)?).entries_with_seek()?),
    };
    let has = |name: &str| places.contains_key(Path::new(name));
    if has("oci-layout") || (has(DOCKER_LIST) && has("repositories")) {
        let mut copy = is_packed.then(NamedTempFile::new).transpose()?;
        if let Some(copy) = &mut copy {
            io::copy(&mut unpacked()?, copy)?;
        }
        return Ok(Found::Images(Archive::at(path, Some(places), copy)));
    }
    let is_chart =
        is_packed && places.keys().any(|name| name.ends_with("Chart.yaml") && name.iter().count() == 2);
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    let is_text = ["yaml", "yml", "json"].iter().any(|known| extension == *known);
    Ok(if is_chart {
        Found::Chart
    } else if is_text {
        Found::Manifests
    } else {
        Found::File
    })
}

impl Archive {
    fn at(path: &Path, places: Option<Places>, copy: Option<NamedTempFile>) -> Self {
        let path = copy.as_ref().map_or(path, NamedTempFile::path).to_owned();
        Self { path, places, files: BTreeMap::new(), made: BTreeMap::new(), _copy: copy }
    }

    /// Returns the images, each once for each of its names.
    pub(super) fn images(&mut self) -> io::Result<Vec<(Descriptor, Option<Reference>)>> {
        let mut images = vec![];
        if self.places.as_ref().is_some_and(|places| !places.contains_key(Path::new(INDEX))) {
            for saved in Vec::<Saved>::deserialize(self.json(DOCKER_LIST)?)? {
                let descriptor = self.make_manifest(&saved)?;
                let mut names: Vec<_> =
                    saved.repo_tags.iter().flatten().map(|name| name.parse().ok()).collect();
                names.resize(names.len().max(1), None);
                images.extend(names.into_iter().map(|name| (descriptor.clone(), name)));
            }
        } else {
            for entry in items(&self.json(INDEX)?["manifests"]) {
                let name = NAMES.iter().find_map(|key| entry["annotations"][key].as_str());
                let name = name.filter(|name| name.contains([':', '/'])).and_then(|name| name.parse().ok());
                images.push((Descriptor::deserialize(entry)?, name));
            }
        }
        if images.is_empty() { Err(io::Error::other("it has none")) } else { Ok(images) }
    }

    /// Makes the manifest that Docker's older archive lacks. Its digest differs from the one in a registry.
    fn make_manifest(&mut self, saved: &Saved) -> io::Result<Descriptor> {
        let config = self.describe(&saved.config, "application/vnd.oci.image.config.v1+json")?;
        let mut layers = vec![];
        for layer in &saved.layers {
            let packing = if starts_with(self.file(layer)?, GZIP)? { "+gzip" } else { "" };
            layers.push(self.describe(layer, &format!("application/vnd.oci.image.layer.v1.tar{packing}"))?);
        }
        let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers});
        let bytes = manifest.to_string().into_bytes();
        let descriptor = Descriptor {
            media_type: MANIFEST.to_owned(),
            digest: Digest::of(&bytes),
            size: Some(bytes.len() as u64),
        };
        self.made.insert(descriptor.digest, bytes);
        Ok(descriptor)
    }

    fn describe(&mut self, name: &Path, media_type: &str) -> io::Result<Descriptor> {
        let (digest, size) = Digest::of_reader(self.file(name)?)?;
        self.files.insert(digest, name.to_owned());
        Ok(Descriptor { media_type: media_type.to_owned(), digest, size: Some(size) })
    }

    fn json(&self, name: &str) -> io::Result<Value> {
        Ok(serde_json::from_reader(io::BufReader::new(self.file(Path::new(name))?.take(MANIFEST_BYTES_MAX)))?)
    }

    fn file(&self, name: &Path) -> io::Result<Bytes> {
        let Some(places) = &self.places else { return Ok(Box::new(File::open(self.path.join(name))?)) };
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("it lacks {}", name.display()));
        let (place, length) = *places.get(&plain(name)).ok_or_else(missing)?;
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(place))?;
        Ok(Box::new(file.take(length)))
    }
}

impl Images for Archive {
    fn open(&self, blob: &Descriptor) -> Result<Bytes, Failure> {
        if let Some(made) = self.made.get(&blob.digest) {
            return Ok(Box::new(io::Cursor::new(made.clone())));
        }
        let usual = Path::new("blobs/sha256").join(blob.digest.hex());
        self.file(self.files.get(&blob.digest).unwrap_or(&usual)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Failure::Refused(format!(
                "the saved images lack {}; if they are of some platforms only, name these with --platform",
                blob.digest
            )),
            _ => Failure::io("read", self.path.display().to_string(), error),
        })
    }
}

/// Lists the files of a tar file, up to the first entry that is none. Docker saves a repeated layer as a link.
fn places<R: Read>(entries: tar::Entries<'_, R>) -> Places {
    let mut places = Places::new();
    let mut links = vec![];
    for entry in entries.map_while(Result::ok) {
        let Ok(name) = entry.path().map(|name| plain(&name)) else { continue };
        match entry.link_name() {
            Ok(Some(target)) if entry.header().entry_type().is_symlink() => {
                links.push((plain(&name.with_file_name(target.as_os_str())), name));
            }
            Ok(Some(target)) => links.push((plain(&target), name)),
            _ => drop(places.insert(name, (entry.raw_file_position(), entry.size()))),
        }
    }
    for (target, name) in links {
        places.extend(places.get(&target).copied().map(|place| (name, place)));
    }
    places
}

/// Returns a path without `.` and `..`.
fn plain(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => plain.push(name),
            Component::ParentDir => drop(plain.pop()),
            _ => {}
        }
    }
    plain
}

fn starts_with(file: impl Read, start: &[u8]) -> io::Result<bool> {
    let mut first = vec![];
    file.take(start.len() as u64).read_to_end(&mut first)?;
    Ok(first == start)
}
