//! Binds and connects Unix sockets, also at paths that do not fit into a socket address. Those are reached
//! through a file descriptor in `/proc`.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixStream};

/// The size of `sun_path`, without the final NUL.
const MAX_ADDRESS_BYTES: usize = 107;

fn is_too_long(socket: &Path) -> bool {
    socket.as_os_str().len() > MAX_ADDRESS_BYTES
}

/// A short name for `path`, which is valid while the file is open.
fn short_name(path: &Path) -> io::Result<(File, PathBuf)> {
    let file = File::options().read(true).custom_flags(nix::libc::O_PATH).open(path)?;
    let name = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok((file, name.into()))
}

/// Listens on `socket`, for its owner only. A file that an earlier process left there is replaced.
pub fn bind(socket: &Path) -> io::Result<UnixListener> {
    match fs::remove_file(socket) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = match (socket.parent(), socket.file_name()) {
        (Some(parent), Some(name)) if is_too_long(socket) => {
            let (_open, directory) = short_name(parent)?;
            UnixListener::bind(directory.join(name))?
        }
        _ => UnixListener::bind(socket)?,
    };
    fs::set_permissions(socket, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

pub async fn connect(socket: &Path) -> io::Result<UnixStream> {
    if !is_too_long(socket) {
        return UnixStream::connect(socket).await;
    }
    let (_open, name) = short_name(socket)?;
    UnixStream::connect(name).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_path_may_be_longer_than_a_socket_address() {
        let temporary = tempfile::tempdir().unwrap();
        for name in ["short".to_owned(), "long".repeat(50)] {
            let socket = temporary.path().join(name).join("kubelet.sock");
            fs::create_dir(socket.parent().unwrap()).unwrap();
            assert_eq!(connect(&socket).await.unwrap_err().kind(), io::ErrorKind::NotFound);
            drop(bind(&socket).unwrap());
            assert_eq!(connect(&socket).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
            let listener = bind(&socket).unwrap();
            connect(&socket).await.unwrap();
            listener.accept().await.unwrap();
        }
    }
}
