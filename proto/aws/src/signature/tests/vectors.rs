//! AWS's signature test suite, read from Cargo's copy of the `aws-sigv4` crate, on which
//! `cluster-tests` depends.

use std::path::PathBuf;
use std::{env, fs};

use super::*;

const S3_ONLY: &str = "The path is signed without normalization, which only S3 accepts.";
const SPACE: &str = "A request line cannot contain an unescaped space.";

/// The start of a vector's name, and why it does not apply. Each is asserted to be refused.
const INAPPLICABLE: [(&str, &str); 9] = [
    ("get-relative-relative-unnormalized/", S3_ONLY),
    ("get-relative-unnormalized/", S3_ONLY),
    ("get-slash-dot-slash-unnormalized/", S3_ONLY),
    ("get-slash-pointless-dot-unnormalized/", S3_ONLY),
    ("get-slash-unnormalized/", S3_ONLY),
    ("get-slashes-unnormalized/", S3_ONLY),
    ("get-space-normalized/", SPACE),
    ("get-space-unnormalized/", SPACE),
    ("post-sts-header-after/query", "The token is added to the query after it was signed."),
];

fn suite() -> PathBuf {
    let lock =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../Cargo.lock")).unwrap();
    let (_, rest) = lock.split_once("name = \"aws-sigv4\"").unwrap();
    let suite = format!("aws-sigv4-{}/aws-signing-test-suite/v4", rest.split('"').nth(1).unwrap());
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.unwrap_or_else(|| env::home_dir().unwrap().join(".cargo"));
    let registries = fs::read_dir(home.join("registry/src")).into_iter().flatten();
    let found = registries.map(|it| it.unwrap().path().join(&suite)).find(|path| path.is_dir());
    found.unwrap_or_else(|| panic!("{suite} is not in Cargo's registry; run `cargo fetch`"))
}

fn verifies(text: &[u8]) -> bool {
    let Some((parts, body)) = parse(text) else { return false };
    let signature = Signature::of(&parts).unwrap();
    let secret = match signature.access_key() {
        "ANOTREAL" => "notrealrnrELgWzOk3IfjzDKtFBhDby",
        _ => "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY",
    };
    let key = SigningKey::new(secret, signature.scope());
    signature.verify(&payload_hash(body), &key).is_ok()
        && signature.check(signature.scope().service, signature.time()).is_ok()
}

#[test]
fn awss_vectors_verify_in_headers_and_in_queries() {
    let mut verified = 0;
    let mut refused = 0;
    let mut unexpected = Vec::new();
    for vector in fs::read_dir(suite()).unwrap().map(Result::unwrap) {
        for form in ["header", "query"] {
            let path = vector.path().join(format!("{form}-signed-request.txt"));
            let Ok(text) = fs::read_to_string(path) else { continue };
            // One vector has a folded header, which an HTTP parser unfolds or refuses.
            let text = text.replace("\n ", " ");
            let name = format!("{}/{form}", vector.file_name().display());
            let reason = INAPPLICABLE.iter().find(|(start, _)| name.starts_with(start));
            match (verifies(text.as_bytes()), reason) {
                (true, None) => verified += 1,
                (false, Some(_)) => refused += 1,
                _ => unexpected.push((name, reason)),
            }
        }
    }
    assert_eq!(unexpected, []);
    assert_eq!((verified, refused), (63, 17));
}
