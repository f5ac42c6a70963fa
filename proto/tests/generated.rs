//! `generated/tristream.v1.rs` is what the generator makes of `v1/*.proto`.
//!
//! The code is committed, so that a build needs no generator. After changing a `.proto` file, write
//! it again with `TRISTREAM_GENERATE=1 cargo test -p tristream-proto --test generated`.

use std::fs;

const GENERATED: &str = "tristream.v1.rs";
/// The order of the files is the order of the code.
const FILES: [&str; 12] = [
    "v1/types.proto",
    "v1/client.proto",
    "v1/peer.proto",
    "v1/raft.proto",
    "v1/group_admin.proto",
    "v1/operator.proto",
    "v1/backup.proto",
    "v1/archive.proto",
    "v1/groups.proto",
    "v1/security.proto",
    "v1/jobs.proto",
    "v1/recovery.proto",
];
/// These messages are shown as JSON, with the names of their fields.
const SERIALIZED: [&str; 15] = [
    "RecordReceipt",
    "Ack",
    "ZoneCopy",
    "MoveStatus",
    "GroupLag",
    "ShardLag",
    "ArchiveStatus",
    "MoveRoute",
    "JobStatus",
    "JobReport",
    "JobError",
    "BlockingRecord",
    "RecoverResponse",
    "RecoveredShard",
    "HealthChange",
];

#[test]
fn the_generated_code_is_current() {
    assert_eq!(fs::read_dir("v1").unwrap().count(), FILES.len(), "add the new file to FILES");
    let out = tempfile::tempdir().unwrap();
    let mut builder = tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::codec::Codec")
        .emit_rerun_if_changed(false)
        .out_dir(out.path());
    for message in SERIALIZED {
        let path = format!(".tristream.v1.{message}");
        builder = builder.message_attribute(path, "#[derive(serde::Serialize)]");
    }
    builder.compile_fds(protox::compile(FILES, ["."]).unwrap()).unwrap();
    let code = fs::read_to_string(out.path().join(GENERATED)).unwrap();
    let committed = format!("generated/{GENERATED}");
    if std::env::var_os("TRISTREAM_GENERATE").is_some() {
        fs::write(&committed, &code).unwrap();
    }
    assert!(
        fs::read_to_string(&committed).unwrap() == code,
        "proto/{committed} is stale: run this test with TRISTREAM_GENERATE=1"
    );
}
