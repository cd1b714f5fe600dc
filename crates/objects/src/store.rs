//! An object store with durable writes.
//!
//! It adds two guarantees to the stores of the `object_store` crate: a write to the local disk is durable when it
//! returns, and a multipart upload that is dropped before it completes is aborted. A cancelled or failed writer just
//! drops its upload.

use std::{fmt, io, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use futures::stream::BoxStream;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMode,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart, local::LocalFileSystem, path::Path,
};
use tokio::{runtime::Handle, task::spawn_blocking};

use super::{Readers, conditional, durable::StagedFile};

/// Local writes report neither an entity tag nor a version.
const WRITTEN: PutResult = PutResult { e_tag: None, version: None };

/// An object store with durable local writes and self-aborting uploads.
#[derive(Debug)]
pub(super) struct DurableStore {
    inner: Arc<dyn ObjectStore>,
    /// If the store is on the local disk: `inner` with its concrete type, and its root directory.
    local: Option<(Arc<LocalFileSystem>, PathBuf)>,
    readers: Readers,
}

impl DurableStore {
    /// Opens the existing directory whose canonical path is `root`.
    pub(super) fn local(root: PathBuf, readers: Readers) -> Result<Self> {
        let files = Arc::new(LocalFileSystem::new_with_prefix(&root)?);
        Ok(Self { inner: files.clone(), local: Some((files, root)), readers })
    }

    /// Wraps a store whose writes are already durable.
    pub(super) fn remote(inner: Arc<dyn ObjectStore>) -> Self {
        Self { inner, local: None, readers: Readers::Owner }
    }
}

fn failed(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic { store: "local", source: source.into() }
}

/// Runs blocking work on the local file `location`.
async fn blocking<T, F>(location: Path, work: F) -> Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> io::Result<T> + Send + 'static,
{
    spawn_blocking(work).await.map_err(failed)?.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => Error::AlreadyExists { path: location.to_string(), source: error.into() },
        _ => failed(format!("failed to write {location}: {error}")),
    })
}

impl fmt::Display for DurableStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

#[async_trait]
impl ObjectStore for DurableStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let Some((files, root)) = &self.local else {
            return match options.mode {
                PutMode::Create => conditional::create(self.inner.as_ref(), location, payload, options).await,
                _ => self.inner.put_opts(location, payload, options).await,
            };
        };
        let must_be_new = match options.mode {
            PutMode::Overwrite => false,
            PutMode::Create => true,
            PutMode::Update(_) => return Err(failed("conditional updates of local files are not supported")),
        };
        let (root, readers) = (root.clone(), self.readers);
        let path = files.path_to_filesystem(location)?;
        let write = move || {
            let file = StagedFile::create(root, path, readers)?;
            file.write_at(&payload, 0)?;
            if must_be_new { file.commit_new() } else { file.commit() }
        };
        blocking(location.clone(), write).await.map(|()| WRITTEN)
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let location = location.clone();
        if let Some((files, root)) = &self.local {
            let (root, readers) = (root.clone(), self.readers);
            let path = files.path_to_filesystem(&location)?;
            let file = Arc::new(blocking(location.clone(), move || StagedFile::create(root, path, readers)).await?);
            let upload: Box<dyn MultipartUpload> = Box::new(LocalUpload { location, file, offset: 0 });
            return Ok(upload);
        }
        // The request runs in its own task. If the caller is cancelled meanwhile, that task still receives the upload's
        // id and drops the upload, which aborts it.
        let inner = self.inner.clone();
        let start = async move {
            let started = inner.put_multipart_opts(&location, options).await;
            started.map(|upload| RemoteUpload { location, unfinished: Some(upload) })
        };
        let upload: Box<dyn MultipartUpload> = Box::new(tokio::spawn(start).await.map_err(failed)??);
        Ok(upload)
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(location, options).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        match self.local {
            Some(_) => Err(failed("copies of local files are not supported, because they would not be durable")),
            None => self.inner.copy_opts(from, to, options).await,
        }
    }
}

/// A multipart upload to the local disk.
#[derive(Debug)]
struct LocalUpload {
    location: Path,
    file: Arc<StagedFile>,
    /// The offset of the next part.
    offset: u64,
}

#[async_trait]
impl MultipartUpload for LocalUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        let file = self.file.clone();
        let offset = self.offset;
        self.offset += part.content_length() as u64;
        Box::pin(blocking(self.location.clone(), move || file.write_at(&part, offset)))
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let file = self.file.clone();
        blocking(self.location.clone(), move || file.commit()).await.map(|()| WRITTEN)
    }

    async fn abort(&mut self) -> Result<()> {
        // The temporary file is removed when the upload is dropped.
        Ok(())
    }
}

/// A multipart upload that is aborted in the background if it is dropped unfinished. An object store keeps and bills
/// the parts of such an upload indefinitely.
#[derive(Debug)]
struct RemoteUpload {
    location: Path,
    /// `None` once the store has confirmed a completion or an abort.
    unfinished: Option<Box<dyn MultipartUpload>>,
}

fn already_finished() -> Error {
    failed("the upload has already finished")
}

#[async_trait]
impl MultipartUpload for RemoteUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        match &mut self.unfinished {
            Some(upload) => upload.put_part(part),
            None => Box::pin(std::future::ready(Err(already_finished()))),
        }
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let completed = self.unfinished.as_mut().ok_or_else(already_finished)?.complete().await?;
        self.unfinished = None;
        Ok(completed)
    }

    async fn abort(&mut self) -> Result<()> {
        self.unfinished.as_mut().ok_or_else(already_finished)?.abort().await?;
        self.unfinished = None;
        Ok(())
    }
}

impl Drop for RemoteUpload {
    fn drop(&mut self) {
        let (Some(mut upload), Ok(runtime)) = (self.unfinished.take(), Handle::try_current()) else { return };
        let location = self.location.clone();
        runtime.spawn(async move {
            if let Err(error) = upload.abort().await {
                tracing::warn!(%location, %error, "failed to abort a multipart upload; its parts may remain");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use object_store::ObjectStoreExt;

    use super::*;

    #[tokio::test]
    async fn a_write_does_not_recreate_a_root_that_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let store = DurableStore::local(root.clone(), Readers::Owner).unwrap();
        dir.close().unwrap();
        for name in ["file", "a/b/file"] {
            assert!(store.put_opts(&Path::from(name), "x".into(), PutOptions::default()).await.is_err());
            assert!(store.put_multipart(&Path::from(name)).await.is_err());
        }
        assert!(!root.exists());
    }

    #[tokio::test]
    async fn local_files_appear_complete_and_leave_no_temporary_files() {
        let dir = tempfile::tempdir().unwrap();
        let store = DurableStore::local(dir.path().canonicalize().unwrap(), Readers::Owner).unwrap();
        let path = Path::from("a/file");
        let file = dir.path().join("a/file");
        let mut upload = store.put_multipart(&path).await.unwrap();
        let first = upload.put_part("one ".into());
        let second = upload.put_part("two".into());
        second.await.unwrap();
        first.await.unwrap();
        assert!(!file.exists());
        upload.complete().await.unwrap();

        let conflict = store.put_opts(&path, "other".into(), PutMode::Create.into()).await;
        assert!(matches!(conflict, Err(Error::AlreadyExists { .. })), "{conflict:?}");
        let mut abandoned = store.put_multipart(&path).await.unwrap();
        abandoned.put_part("other".into()).await.unwrap();
        drop((abandoned, upload));
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "one two");
        assert_eq!(std::fs::read_dir(dir.path().join("a")).unwrap().count(), 1);
    }
}
