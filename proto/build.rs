//! Compiles the `.proto` files with protox, so that no system `protoc` is needed.

use std::{env, error::Error, fs, path::PathBuf};

use prost::Message;

const FILES: &[&str] = &[
    "access.proto",
    "backup.proto",
    "backup_peer.proto",
    "value.proto",
    "rollup.proto",
    "index.proto",
    "command.proto",
    "record.proto",
    "data.proto",
    "debug.proto",
    "job.proto",
    "large_table.proto",
    "admin.proto",
    "pipes.proto",
    "restore.proto",
    "meta.proto",
    "peer.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(FILES, ["proto"])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("galoo.descriptors"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        .codec_path("crate::codec::MessageCodec")
        // These fields are only forwarded. As `Bytes` they share the receive buffer instead of being copied.
        .bytes(".galoo.peer.v1.LinkChunk.data")
        .bytes(".galoo.peer.v1.ProposeRequest.command")
        .bytes(".galoo.peer.v1.RaftMessage.message")
        .bytes(".galoo.peer.v1.ReadSegmentResponse.bytes")
        .bytes(".galoo.peer.v1.Row.value")
        .bytes(".galoo.command.v1.RecordBatch.data")
        .bytes(".galoo.record.v1.StoredBatch.data")
        .compile_fds(descriptors)?;
    Ok(())
}
