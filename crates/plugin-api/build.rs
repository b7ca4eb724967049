//! Compiles the `.proto` files without protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut sources =
        std::fs::read_dir("proto")?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    sources.sort();
    // CSI's requests have secrets and tokens, which must not reach a log.
    let secret = ["NodeStageVolumeRequest", "NodePublishVolumeRequest", "NodeExpandVolumeRequest"];
    tonic_prost_build::configure()
        .build_transport(false)
        .generate_default_stubs(true)
        .btree_map(".")
        .skip_debug(secret.map(|message| format!(".csi.v1.{message}")))
        .compile_fds(protox::compile(sources, ["proto"])?)?;
    Ok(())
}
