//! Signatures, the identity of releases, and the limits on what their checks read.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::Value;

use super::*;
use crate::plan::Trust;
use crate::signatures::{SignatureVerdict, TrustedSigningKeys};

#[test]
fn other_content_under_a_running_version_is_checked_and_does_not_replace_it() {
    let site = SignatureTestSite::new();
    let [image, forged] = ["genuine", "forged"].map(|name| site.image(name, "shop.example/till:1"));
    let signature = site.signature(&image, &[]);
    let genuine = release(&[&image, &signature]);
    let mut disguised = forged.clone();
    disguised["subject"] = image["digest"].clone();
    let wishes = |release: &Arc<ReleaseContent>| PlanInputs {
        releases: vec![Arc::clone(release)],
        runs: [genuine.version.clone()].into(),
        keys: [("till".to_owned(), Arc::clone(&site.keys))].into(),
        ..PlanInputs::default()
    };
    let plan =
        |release| Planner::open(Arc::clone(&site.blobs)).unwrap().plan(&wishes(release), NOW_MS).unwrap();
    assert_eq!(site.keys.check(&genuine, &site.blobs, NOW_MS).unwrap(), SignatureVerdict::Signed);
    plan(&genuine);
    let replacements =
        [&[&forged][..], &[&image, &signature, &forged], &[&disguised, &image, &signature]].map(release);
    for replacement in &replacements {
        let holdings = plan(replacement);
        let found: Vec<_> = holdings.iter().map(|found| (&found.release, found.need, &found.trust)).collect();
        assert_eq!(
            found,
            [
                (&genuine, ReleaseNeed::Runs, &Trust::Unasked),
                (replacement, ReleaseNeed::Desired, &Trust::Lacking)
            ]
        );
        assert!(holdings[0].is_complete() && holdings[1].state().1.contains("is unsigned"), "{holdings:?}");
    }
}

#[test]
fn the_signature_check_stops_at_its_limit_or_at_the_first_valid_signature() {
    let site = SignatureTestSite::new();
    let image = site.image("genuine", "shop.example/till:1");
    let padding = site.add("application/vnd.dev.cosign.simplesigning.v1+json", &vec![b'x'; 4 << 20]);
    let check = |signatures: &[&Value]| {
        site.keys.check(&release(&[&[&image], signatures].concat()), &site.blobs, NOW_MS).unwrap()
    };
    let [valid, padded] = [0, 17].map(|count| site.signature(&image, &vec![padding.clone(); count]));
    assert_eq!(check(&[&valid, &padded]), SignatureVerdict::Signed);
    let refused = check(&[&padded]);
    assert!(matches!(&refused, SignatureVerdict::Refused(why) if why.contains("64 MiB")), "{refused:?}");
}

#[test]
fn a_release_whose_manifests_exceed_their_limit_is_invalid() {
    let site = SignatureTestSite::new();
    let manifests = (0..9).map(|number| {
        let manifest = json!({"manifests": [], "padding": number.to_string().repeat((4 << 20) - 100)});
        site.add(INDEX, manifest.to_string().as_bytes())
    });
    let manifests: Vec<Value> = manifests.collect();
    let wishes = PlanInputs {
        releases: vec![release(&manifests.iter().collect::<Vec<_>>())],
        ..PlanInputs::default()
    };
    let holdings = Planner::open(Arc::clone(&site.blobs)).unwrap().plan(&wishes, NOW_MS).unwrap();
    assert_eq!(holdings[0].state(), ("Invalid", "its manifests have more than 32 MiB"));
}

/// A store, and the key that its app trusts.
struct SignatureTestSite {
    _dir: tempfile::TempDir,
    blobs: Arc<BlobStore>,
    signer: EcdsaKeyPair,
    keys: Arc<TrustedSigningKeys>,
}

impl SignatureTestSite {
    fn new() -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_ASN1_SIGNING, SystemRandom::new());
        let secret = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let signer = EcdsaKeyPair::from_pkcs8(algorithm, secret.as_ref(), &random).unwrap();
        // The SubjectPublicKeyInfo of a P-256 key up to its point: RFC 5480, section 2.
        let head = b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";
        let der = STANDARD.encode([head, signer.public_key().as_ref()].concat());
        let pem = format!("-----BEGIN PUBLIC KEY-----\n{der}\n-----END PUBLIC KEY-----");
        let keys =
            Arc::new(TrustedSigningKeys::of(&json!({"spec": {"signedBy": {"release": pem}}})).unwrap());
        let dir = tempfile::tempdir().unwrap();
        Self { blobs: Arc::clone(&open(dir.path(), 1 << 30).blobs), _dir: dir, signer, keys }
    }

    /// Stores a blob, and returns its descriptor.
    fn add(&self, media_type: &str, bytes: &[u8]) -> Value {
        put(&self.blobs, bytes).unwrap();
        json!({"mediaType": media_type, "digest": Digest::of(bytes)})
    }

    fn image(&self, config: &str, url: &str) -> Value {
        let manifest = json!({"config": self.add("config", config.as_bytes())});
        let mut artifact = self.add(MANIFEST, manifest.to_string().as_bytes());
        artifact["url"] = json!(url);
        artifact
    }

    /// Returns a manifest in which a valid signature of an image follows other layers.
    fn signature(&self, image: &Value, before: &[Value]) -> Value {
        let message = json!({"critical": {"image": {"docker-manifest-digest": image["digest"]}}}).to_string();
        let signature = self.signer.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
        let mut layer = self.add("application/vnd.dev.cosign.simplesigning.v1+json", message.as_bytes());
        layer["annotations"] = json!({"dev.cosignproject.cosign/signature": STANDARD.encode(signature)});
        let layers = [before, &[layer]].concat();
        let manifest = json!({"config": self.add("config", b"{}"), "layers": layers});
        let mut artifact = self.add(MANIFEST, manifest.to_string().as_bytes());
        artifact["subject"] = image["digest"].clone();
        artifact
    }
}

fn release(artifacts: &[&Value]) -> Arc<ReleaseContent> {
    let spec = json!({"app": "till", "version": "1", "artifacts": artifacts});
    Arc::new(
        ReleaseContent::read(&json!({"metadata": {"name": "till.1", "namespace": NAMESPACE}, "spec": spec}))
            .unwrap(),
    )
}
