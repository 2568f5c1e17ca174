//! Compiles the `.proto` files with protox, so that the build needs no `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let names = ["admin", "forward", "raft", "report", "shards", "spanning", "subscriptions"];
    let descriptors = protox::compile(names.map(|name| format!("{name}.proto")), ["."])?;
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}
