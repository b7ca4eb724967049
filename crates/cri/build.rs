//! Compiles the `.proto` files without protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let sources = ["api", "content", "events", "image_tools"].map(|name| format!("proto/{name}.proto"));
    let files = protox::compile(sources, ["proto"])?;
    tonic_prost_build::configure()
        .generate_default_stubs(true)
        .build_transport(false)
        .btree_map(".runtime.v1")
        .skip_debug([".runtime.v1.AuthConfig", ".runtime.v1.PullImageRequest"])
        .compile_fds(files)?;
    Ok(())
}
