//! The program without `corten up`. Only `five_programs` starts a cluster; .config/nextest.toml relies on that.

mod components;
mod etcd;
mod limits;
