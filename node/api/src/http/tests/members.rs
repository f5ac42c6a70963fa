//! Every request member of the Kinesis model is read, or is listed as ignored.
//!
//! `members.py` generates `members.txt` from botocore. A member is read if a value of the wrong
//! type is refused.

use super::*;

/// docs/reference/kinesis-api.md lists them too. The second is refused without reading its members.
const IGNORED: [&str; 2] = ["StreamId", "S3TablesDestinationConfiguration"];

#[tokio::test]
async fn every_member_is_read_or_listed_as_ignored() {
    let server = TestServer::new().await;
    let mut wrong = Vec::new();
    let mut count = 0;
    for line in include_str!("members.txt").lines().skip(1) {
        let (operation, inputs) = line.split_once(' ').unwrap();
        for input in inputs.split(' ') {
            let got = server.send(post(operation, input)).await;
            if got.text().contains("UnknownOperationException") {
                break;
            }
            let is_ignored = IGNORED.iter().any(|it| input.contains(&format!("\"{it}\"")));
            if got.text().contains("SerializationException") == is_ignored {
                wrong.push((operation, input));
            }
            count += 1;
        }
    }
    assert!(wrong.is_empty(), "of {count}: {wrong:?}");
    assert!(count > 150, "of {count}: {wrong:?}");
}
