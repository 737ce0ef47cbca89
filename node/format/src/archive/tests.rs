//! Tests with archives that GNU tar wrote, and with hand-made headers.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{EntryType, Header};

use super::*;

#[test]
fn archives_of_gnu_tar_are_identified_and_indexed_in_each_format() {
    let dir = tempfile::tempdir().unwrap();
    let long = format!("blobs/sha256/{}", "a".repeat(200));
    for (path, content) in [("oci-layout", "{}"), (&long, "layer"), ("till/Chart.yaml", "name: till")] {
        std::fs::create_dir_all(dir.path().join(path).parent().unwrap()).unwrap();
        std::fs::write(dir.path().join(path), content).unwrap();
    }
    std::os::unix::fs::symlink(&long, dir.path().join("again")).unwrap();
    let tar = |arguments: &str| {
        assert!(Command::new("tar").args(arguments.split(' ')).current_dir(&dir).status().unwrap().success());
        dir.path().join("out")
    };
    for format in ["gnu", "pax"] {
        let identified = |arguments: &str| identify(&tar(&format!("--format={format} {arguments}"))).unwrap();
        assert_eq!(identified("-czf out till"), ArchiveType::Chart);
        assert_eq!(identified("-cf out till"), ArchiveType::Other);
        assert_eq!(identified("-czf out blobs oci-layout"), ArchiveType::Images);
        assert_eq!(identified("-cf out ./again blobs oci-layout"), ArchiveType::Images);
        let index = index_images(&dir.path().join("out")).unwrap();
        let (offset, size) = index[Path::new("again")];
        assert_eq!(
            &std::fs::read(dir.path().join("out")).unwrap()[offset as usize..][..size as usize],
            b"layer"
        );
    }
}

#[test]
fn every_truncation_and_a_wrong_checksum_of_a_chart_are_refused() {
    let chart = gzip(&[chart_yaml(), file("till/values.yaml", &[b'a'; 600]), vec![0; 1_024]].concat());
    assert_eq!(identified(&chart).unwrap(), ArchiveType::Chart);
    assert_eq!(
        identified(&[&chart[..], &[0; 100]].concat()).unwrap(),
        ArchiveType::Chart,
        "padding is harmless"
    );
    for length in 3..chart.len() {
        assert!(identified(&chart[..length]).is_err(), "{length} of {} bytes", chart.len());
    }
    let mut flipped = chart.clone();
    flipped[chart.len() - 6] ^= 1;
    assert!(refusal(&flipped).contains("damaged"));
    let images = [file("blobs/sha256/a", &[1; 2_000]), file("oci-layout", b"{}")].concat();
    assert!(refusal(&images[..1_500]).contains("truncated"));
}

#[test]
#[ignore = "second tier: large"]
fn other_archives_have_no_size_limit() {
    let disk_image = [gzip(&header("disk.raw", 400 << 20, EntryType::Regular)), zeros(401)].concat();
    for bytes in [&b"plain text"[..], &[7; 2_000], &gzip(b"a log"), &disk_image] {
        assert_eq!(identified(bytes).unwrap(), ArchiveType::Other);
    }
}

#[test]
#[ignore = "second tier: large"]
fn oversized_headers_members_and_subcharts_are_refused_with_the_limit() {
    let after = |first: &[u8], name: &str, mebibytes: usize, kind| {
        [gzip(&[first, &header(name, (mebibytes as u64) << 20, kind)].concat()), zeros(mebibytes + 1)]
            .concat()
    };
    for kind in [EntryType::GNULongName, EntryType::GNULongLink, EntryType::XHeader] {
        assert!(refusal(&after(&[], "header", 2, kind)).contains("limit of 1 MiB"), "{kind:?}");
    }
    let subchart = after(&chart_yaml(), "till/zeros", 60, EntryType::Regular);
    let umbrella = |names: &[&str]| {
        gzip(&[chart_yaml(), names.iter().flat_map(|name| file(name, &subchart)).collect()].concat())
    };
    assert!(identified(&umbrella(&["till/charts/a.tgz", "till/files/b.tgz"])).is_ok());
    for chart in [
        after(&chart_yaml(), "till/zeros", 101, EntryType::Regular),
        umbrella(&["till/charts/a.tgz", "till/charts/b/charts/c.tgz"]),
    ] {
        assert!(refusal(&chart).contains("limit of 100 MiB"));
    }
    let layout = file("oci-layout", b"{}");
    for images in
        [after(&layout, "blobs/sha256/a", 400, EntryType::Regular), [gzip(&layout), zeros(400)].concat()]
    {
        assert!(refusal(&images).contains("256 MiB plus 32 times"));
    }
    let many = [gzip(&layout), gzip(&file("empty", b"").repeat(1_024)).repeat(129)].concat();
    assert!(refusal(&many).contains("limit of 131072 files"));
    let record = b"30 GNU.sparse.realsize=999999\n";
    let pax = [header("pax", 30, EntryType::XHeader), record.to_vec(), vec![0; 482]].concat();
    assert!(refusal(&gzip(&[chart_yaml(), pax, file("till/holes", b"")].concat())).contains("sparse"));
}

fn identified(bytes: &[u8]) -> io::Result<ArchiveType> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    identify(file.path())
}

fn refusal(bytes: &[u8]) -> String {
    identified(bytes).unwrap_err().to_string()
}

fn chart_yaml() -> Vec<u8> {
    file("till/Chart.yaml", b"name: till")
}

fn file(path: &str, content: &[u8]) -> Vec<u8> {
    let mut bytes = [&header(path, content.len() as u64, EntryType::Regular), content].concat();
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}

fn header(path: &str, size: u64, kind: EntryType) -> Vec<u8> {
    let mut header = Header::new_gnu();
    header.set_path(path).unwrap();
    header.set_size(size);
    header.set_entry_type(kind);
    header.set_cksum();
    header.as_bytes().to_vec()
}

fn zeros(mebibytes: usize) -> Vec<u8> {
    gzip(&vec![0; 1 << 20]).repeat(mebibytes)
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(vec![], Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}
