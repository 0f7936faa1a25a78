//! Generates the gRPC server code for the mock CSI plugin.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=../../proto/proto/csi.proto");
    let descriptors = protox::compile(["csi.proto"], ["../../proto/proto"])?;
    Ok(tonic_prost_build::configure()
        .build_client(false)
        .compile_fds(descriptors)?)
}
