//! Where the files of a repository are stored. A file appears whole or not at all, and is durable once written.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use bytes::Bytes;
use s3::{S3Client, S3Target};
use tempfile::NamedTempFile;
use tokio::runtime::Runtime;

/// All methods block.
pub enum Storage {
    Directory(PathBuf),
    S3(Box<S3Client>, Runtime),
}

impl Storage {
    pub fn s3(target: S3Target) -> Result<Storage> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let client = runtime.block_on(async { S3Client::new(target) })?;
        Ok(Storage::S3(Box::new(client), runtime))
    }

    /// The path or the URL.
    pub fn location(&self) -> String {
        match self {
            Storage::Directory(root) => root.display().to_string(),
            Storage::S3(client, _) => client.url("").trim_end_matches('/').to_owned(),
        }
    }

    /// Whether it has a repository.
    pub fn is_initialized(&self) -> Result<bool> {
        Ok(self.read("config", None)?.is_some())
    }

    /// The file names and sizes at any depth in a folder.
    pub(crate) fn list(&self, folder: &str) -> Result<Vec<(String, u64)>> {
        match self {
            Storage::Directory(root) => {
                let (path, mut files) = (root.join(folder), Vec::new());
                unless_missing(list_directory(&path, &mut files))
                    .with_context(|| format!("listing {}", path.display()))?;
                Ok(files)
            }
            Storage::S3(client, runtime) => {
                let objects = runtime.block_on(client.list_below(&format!("{folder}/")))?;
                let file_name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
                Ok(objects.iter().map(|object| (file_name(&object.name), object.size)).collect())
            }
        }
    }

    /// A file, or those of its bytes that are in a range; `None` if there is no such file.
    pub(crate) fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        match self {
            Storage::Directory(root) => {
                let path = root.join(name);
                unless_missing(read_file(&path, range.unwrap_or(0..u64::MAX)))
                    .with_context(|| format!("reading {}", path.display()))
            }
            Storage::S3(client, runtime) => runtime.block_on(client.get(name, range)),
        }
    }

    pub(crate) fn write(&self, name: &str, parts: &[Bytes]) -> Result<()> {
        match self {
            Storage::Directory(root) => {
                write_file(root, name, parts, |draft, path| draft.persist(path).map(drop).map_err(Into::into))
            }
            Storage::S3(client, runtime) => runtime.block_on(client.put(name, parts.concat().into())),
        }
    }

    /// Leaves a file that exists.
    pub(crate) fn write_if_absent(&self, name: &str, content: Bytes) -> Result<()> {
        match self {
            Storage::Directory(root) => {
                write_file(root, name, &[content], |draft, path| match draft.persist_noclobber(path) {
                    Err(failure) if failure.error.kind() != ErrorKind::AlreadyExists => Err(failure.error),
                    _ => Ok(()),
                })
            }
            Storage::S3(client, runtime) => runtime.block_on(client.put_if_absent(name, content)),
        }
    }

    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        match self {
            Storage::Directory(root) => {
                let path = root.join(name);
                let removed = unless_missing(fs::remove_file(&path));
                removed.map(drop).with_context(|| format!("removing {}", path.display()))
            }
            Storage::S3(client, runtime) => runtime.block_on(client.delete(name)),
        }
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn list_directory(path: &Path, files: &mut Vec<(String, u64)>) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        // Another backup's draft or lock may be gone by now.
        match unless_missing(entry.path().metadata())? {
            Some(found) if found.is_dir() => list_directory(&entry.path(), files)?,
            Some(found) => files.push((entry.file_name().to_string_lossy().into_owned(), found.len())),
            None => {}
        }
    }
    Ok(())
}

fn read_file(path: &Path, range: Range<u64>) -> io::Result<Bytes> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len().min(range.end).saturating_sub(range.start);
    let mut content = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    file.seek(SeekFrom::Start(range.start))?;
    file.read_exact(&mut content).map(|()| content.into())
}

/// Drafts have random names, since several machines may write at once. The parent of `root` is never created: its
/// disk may not be mounted.
fn write_file(
    root: &Path,
    name: &str,
    parts: &[Bytes],
    rename: impl FnOnce(NamedTempFile, &Path) -> io::Result<()>,
) -> Result<()> {
    let path = root.join(name);
    let write = || {
        let folders = Vec::from_iter(path.ancestors().skip(1).take_while(|folder| folder.starts_with(root)));
        for folder in folders.iter().rev() {
            match fs::DirBuilder::new().mode(0o700).create(folder) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                created => created.and_then(|()| File::open(folder.join(".."))?.sync_all())?,
            }
        }
        let mut draft = NamedTempFile::new_in(folders[0])?;
        parts.iter().try_for_each(|part| draft.write_all(part))?;
        draft.as_file().sync_all()?;
        rename(draft, &path)?;
        File::open(folders[0])?.sync_all()
    };
    write().with_context(|| format!("writing {}", path.display()))
}
