//! Compiles `v1/*.proto` with protox, so that a build needs no `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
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
    for file in files {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["."])?;
    let mut builder = tonic_prost_build::configure().bytes(".").codec_path("crate::codec::Codec");
    // These are shown as JSON with the names of their fields.
    let shown =
        ["RecordReceipt", "Ack", "ZoneCopy", "MoveStatus", "GroupLag", "ShardLag", "ArchiveStatus"];
    let nested = ["MoveRoute", "JobStatus", "JobReport", "JobError", "BlockingRecord"];
    for message in shown.into_iter().chain(nested).chain(["RecoverResponse", "RecoveredShard"]) {
        let path = format!(".tristream.v1.{message}");
        builder = builder.message_attribute(path, "#[derive(serde::Serialize)]");
    }
    builder.compile_fds(descriptors)?;
    Ok(())
}
