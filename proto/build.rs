//! Compiles the `.proto` files with protox, so that the build needs no `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(
        [
            "proto/admin.proto",
            "proto/forward.proto",
            "proto/raft.proto",
            "proto/report.proto",
            "proto/subscriptions.proto",
        ],
        ["proto"],
    )?;
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}
