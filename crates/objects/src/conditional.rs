//! Writes to a bucket that must not replace an object. Backups and Iceberg tables rely on them to exclude a second
//! writer.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use object_store::{
    Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload, PutResult, Result, path::Path,
};

/// Attempts of a write that conflicts with another request, but finds no object afterwards.
const ATTEMPTS_MAX: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The buckets that this process has seen to reject a second write.
static VERIFIED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

fn verified() -> MutexGuard<'static, BTreeSet<String>> {
    VERIFIED.lock().unwrap_or_else(PoisonError::into_inner)
}

fn failed(reason: String) -> Error {
    Error::Generic { store: "S3", source: reason.into() }
}

/// Checks with a temporary object beside `location` that the store honours `If-None-Match`. Some ignore the header.
async fn verify(store: &dyn ObjectStore, location: &Path) -> Result<()> {
    if verified().contains(&store.to_string()) {
        return Ok(());
    }
    let nanos = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let probe = Path::parse(format!("{location}.probe-{nanos}"))?;
    store.put(&probe, PutPayload::new()).await?;
    let second = store.put_opts(&probe, PutPayload::new(), PutMode::Create.into()).await;
    // Readers ignore a probe that stays behind.
    let _ = store.delete(&probe).await;
    match second {
        Err(Error::AlreadyExists { .. }) => {
            verified().insert(store.to_string());
            Ok(())
        }
        Err(error) => Err(error),
        Ok(_) => Err(failed("the store ignores conditional writes (If-None-Match), which Galoo needs".to_owned())),
    }
}

/// Writes a new object. Fails with [`Error::AlreadyExists`] only if the object exists.
pub(crate) async fn create(
    store: &dyn ObjectStore,
    location: &Path,
    payload: PutPayload,
    options: PutOptions,
) -> Result<PutResult> {
    verify(store, location).await?;
    for attempt in 1..=ATTEMPTS_MAX {
        match store.put_opts(location, payload.clone(), options.clone()).await {
            // `object_store` also gives this error for 409, by which S3 means that a concurrent request interfered.
            Err(exists @ Error::AlreadyExists { .. }) => match store.head(location).await {
                Ok(_) => return Err(exists),
                Err(Error::NotFound { .. }) => tokio::time::sleep(RETRY_DELAY * attempt).await,
                Err(error) => return Err(error),
            },
            result => return result,
        }
    }
    Err(failed(format!("the write of {location} conflicted with other requests {ATTEMPTS_MAX} times")))
}

#[cfg(test)]
mod tests {
    use object_store::aws::{AmazonS3, AmazonS3Builder};
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;

    /// Starts a bucket that responds with `statuses`, in order. The third request deletes the probe.
    async fn bucket(name: &str, statuses: &'static [u16]) -> AmazonS3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            for status in statuses {
                let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
                while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
                let response = format!(
                    "HTTP/1.1 {status} X\r\nETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\
                     Content-Length: 0\r\nConnection: close\r\n\r\n"
                );
                lines.into_inner().write_all(response.as_bytes()).await.unwrap();
            }
        });
        let client = AmazonS3Builder::new().with_endpoint(endpoint).with_allow_http(true).with_region("test");
        let client = client.with_access_key_id("test").with_secret_access_key("test");
        client.with_bucket_name(name).build().unwrap()
    }

    async fn create_in(store: &AmazonS3) -> Result<PutResult> {
        create(store, &Path::from("a"), PutPayload::new(), PutMode::Create.into()).await
    }

    #[tokio::test]
    async fn a_conflict_without_an_object_is_retried() {
        let store = bucket("conflicts", &[200, 412, 403, 409, 404, 200, 412, 200]).await;
        create_in(&store).await.unwrap();
        assert!(matches!(create_in(&store).await, Err(Error::AlreadyExists { .. })));
    }

    #[tokio::test]
    async fn a_store_that_ignores_the_condition_is_rejected() {
        let error = create_in(&bucket("careless", &[200, 200, 403]).await).await.unwrap_err();
        assert!(error.to_string().contains("ignores conditional writes"), "{error}");
    }
}
