//! Truncated, damaged and forged files, and files that are not bundles.

use super::*;

/// A file in the released encoding, which must stay readable.
const GOLDEN: &[u8] = include_bytes!("golden.bundle");

/// Returns a hub's file for `store-1` that contains a profile.
fn small() -> (BundleNode, Vec<u8>) {
    let (mut hub, _) = fleet();
    hub.write_profile("p0", 1);
    let file = hub.for_site("store-1");
    (hub, file)
}

fn parts_of(file: &[u8]) -> Result<Vec<BundlePart>, BundleError> {
    let mut parts = BundleReader::default();
    parts.push(file);
    let mut found = vec![];
    while let Some(part) = parts.take()? {
        found.push(part);
    }
    parts.finish().map(|()| found)
}

#[test]
fn a_released_file_is_read() {
    let (hub, file) = small();
    let parts = parts_of(GOLDEN).unwrap();
    assert_eq!(parts, parts_of(&file).unwrap());
    let [BundlePart::Head(head), BundlePart::Scope(fleet), .., BundlePart::End { records }] = &parts[..]
    else {
        panic!("{parts:?}")
    };
    assert_eq!(**head, hub.head(Purpose::Site { namespace: "acme".into(), site: "store-1".into() }));
    assert_eq!((fleet.scope.as_str(), *records), ("fleet", 3));
}

#[test]
fn every_bit_flip_is_detected_and_earlier_parts_stay_valid() {
    let (hub, file) = small();
    let whole = parts_of(&file).unwrap();
    for at in 0..file.len() {
        let mut flipped = file.clone();
        flipped[at] ^= 1 << (at % 8);
        let mut parts = BundleReader::default();
        parts.push(&flipped);
        let mut found = vec![];
        let error = loop {
            match parts.take() {
                Ok(Some(part)) => found.push(part),
                // The flipped bit enlarged a length, so the file appears to be truncated.
                Ok(None) => break parts.finish().expect_err("a flipped bit"),
                Err(error) => break error,
            }
        };
        assert!(!matches!(error, BundleError::Malformed { .. }), "byte {at}: {error}");
        assert!(whole.starts_with(&found) && found.len() < whole.len(), "byte {at}");
    }
    let (_, [mut store, _]) = fleet();
    let mut flipped = file.clone();
    let end = file.len() - 100;
    flipped[end] ^= 1;
    let (imported, read) = store.import(&flipped);
    assert!(read.unwrap_err().contains("damaged") && imported.accepted > 0, "{imported:?}");
    assert!(store.receipts.is_empty(), "half a file is no receipt");
    store.take(&file);
    assert!(agree(&hub, &store));
}

#[test]
fn truncated_bundle_is_imported_up_to_the_cut() {
    let (hub, file) = small();
    let (_, [mut store, _]) = fleet();
    for length in (0..file.len()).step_by(7) {
        let (_, read) = store.import(&file[..length]);
        let said = read.unwrap_err();
        assert!(said.contains("cut off") || length < MAGIC.len(), "{length}: {said}");
        assert!(store.receipts.is_empty());
    }
    store.take(&file);
    assert!(agree(&hub, &store));
    assert_eq!(store.import(&[&file[..], b"x"].concat()).1.unwrap_err(), damaged(file.len()));
    assert_eq!(parts_of(b"PK\x03\x04"), Err(BundleError::NotABundle));
    assert_eq!(parts_of(b"driftless bundle\n\x02"), Err(BundleError::Version { found: 2 }));
}

fn damaged(at: usize) -> String {
    BundleError::Damaged { at: at as u64 }.to_string()
}

/// Writes parts with valid checks, as a forger with a key would.
struct Forger {
    hasher: blake3::Hasher,
    file: Vec<u8>,
}

impl Forger {
    fn new() -> Self {
        let file = [&MAGIC[..], &[VERSION]].concat();
        let mut hasher = hasher();
        hasher.update(&file);
        Self { hasher, file }
    }

    fn part(mut self, kind: u8, body: &[u8]) -> Self {
        let length = (body.len() + 1 + CHECK_BYTES) as u32;
        let content = [&length.to_be_bytes()[..], &[kind], body].concat();
        self.hasher.update(&content);
        self.file.extend(content);
        self.file.extend(check(&self.hasher));
        self
    }

    fn head(self, node: &BundleNode) -> Self {
        let mut writer = BinaryWriter::default();
        node.head(Purpose::Hubs).encode(&mut writer);
        self.part(HEAD, &writer.bytes)
    }

    fn scope(self, node: &BundleNode, scope: &Scope) -> Self {
        let mut writer = BinaryWriter::default();
        ScopeOutline::of(&node.replica, scope, &VersionVector::default()).encode(&mut writer);
        self.part(SCOPE, &writer.bytes)
    }

    fn end(self, node: &BundleNode) -> Vec<u8> {
        let mut writer = BinaryWriter::default();
        writer.varint(0);
        writer.fixed(&node.replica.sign(&signed(&self.hasher)));
        self.part(END, &writer.bytes).file
    }
}

#[test]
fn a_contradictory_bundle_is_refused_from_any_signer() {
    let (hub, [_, other]) = fleet();
    let fleet_scope = Scope::fleet();
    let malformed = |file: Vec<u8>| {
        let outcome = parts_of(&file);
        assert!(matches!(outcome, Err(BundleError::Malformed { .. })), "{outcome:?}");
    };
    malformed(Forger::new().part(SCOPE, b"").file);
    malformed(Forger::new().head(&hub).head(&hub).file);
    malformed(Forger::new().head(&hub).part(9, b"").file);
    malformed(Forger::new().head(&hub).scope(&hub, &fleet_scope).scope(&hub, &fleet_scope).file);
    malformed(Forger::new().head(&hub).part(EVENTS, &[0, 0]).scope(&hub, &fleet_scope).file);
    malformed(Forger::new().head(&hub).part(END, &[1; 65]).file);
    malformed(Forger::new().head(&hub).part(RECORD, &[0xff; 20]).file);
    // The part claims a huge decompressed size. The reader refuses it before it decompresses anything.
    malformed(Forger::new().head(&hub).part(EVENTS, &[1, 0, 0xff, 0xff, 0xff, 0xff, 0x0f, 0x28]).file);
    // The part itself claims a huge size.
    assert_eq!(
        parts_of(&[&MAGIC[..], &[VERSION, 0x7f, 0xff, 0xff, 0xff]].concat()).unwrap_err().to_string(),
        damaged(18)
    );
    assert!(parts_of(&Forger::new().head(&hub).end(&hub)).is_ok());
    assert_eq!(parts_of(&Forger::new().head(&hub).end(&other)), Err(BundleError::Signature));
}

#[test]
fn bundle_with_unauthorised_scopes_is_rejected() {
    let (mut hub, [mut store, mut other]) = fleet();
    for node in [&mut store, &mut other] {
        let name = node.kind.to_string();
        let site = name.strip_prefix("acme/").and_then(|rest| rest.strip_suffix(".n1")).unwrap().to_owned();
        node.take(&hub.for_site(&site));
    }
    // This store holds the scope of another site by mistake.
    testing::carry(&hub.replica, &mut other.replica);
    let (imported, read) = hub.import(&other.for_hubs());
    assert!(
        read.unwrap_err().contains("acme/store-2.n1 made this bundle and may not carry sites/acme/store-1")
    );
    assert_eq!(imported.accepted, 0);
    // The file arrived at the wrong site. The node imports the shared scopes and skips the others.
    hub.write_profile("p9", 1);
    testing::put(&mut hub.replica, Kind::Site, "acme", "store-1", json!({"spec": {"region": "us"}}));
    hub.replica.commit().unwrap();
    let (_, [_, mut other]) = fleet();
    let imported = other.take(&hub.for_site("store-1"));
    assert_eq!(imported.outside, [Scope::site("acme", "store-1")].into());
    assert!(other.has(Kind::Profile, "p9") && !other.has(Kind::Site, "store-1"));
    // The file belongs to another fleet.
    let mut foreign = store.head(Purpose::Hubs);
    foreign.fleet = FleetId([7; 32]);
    let mut importer = Importer::new(Interest::All);
    let outcome = importer.take(BundlePart::Head(Box::new(foreign)), &mut hub.replica);
    assert!(matches!(outcome, Err(ImportError::Fleet { .. })), "{outcome:?}");
    // The file has events of a scope that it does not list.
    let file = parts_of(&hub.for_site("store-1")).unwrap();
    let mut importer = Importer::new(Interest::All);
    let mut take = |part: BundlePart| importer.take(part, &mut store.replica);
    let outcome =
        file.into_iter().filter(|part| !matches!(part, BundlePart::Scope(_))).try_for_each(&mut take);
    assert!(matches!(outcome, Err(ImportError::Undeclared { .. })), "{outcome:?}");
}

#[test]
fn a_bundle_leaves_out_events_that_are_written_during_its_export() {
    let (mut hub, [mut store, _]) = fleet();
    (0..400).for_each(|number| hub.write_profile(&format!("p{number}"), number));
    let purpose = Purpose::Site { namespace: "acme".into(), site: "store-1".into() };
    let mut exporter = hub.exporter(purpose, &scopes_of("acme", "store-1"), &ScopeVectors::new());
    let mut file = vec![];
    let mut steps = 0;
    while let Some(bytes) = exporter.step(&hub.replica).unwrap() {
        file.extend(bytes);
        hub.write_profile(&format!("late{steps}"), 1);
        steps += 1;
    }
    assert_eq!(store.take(&file).missing_count, 0);
    assert!(store.has(Kind::Profile, "p399") && !store.has(Kind::Profile, "late0"));
}
