//! An object store in memory that records requests, fails chosen ones, and lists in reverse order.

use std::fmt;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart,
};

/// Decides whether a request fails, by its verb and path: `get a/b`.
type Rule = Box<dyn FnMut(&str) -> bool + Send>;

#[derive(Default)]
struct Faults {
    rule: Option<Rule>,
    requests: Vec<String>,
}

#[derive(Clone, Default)]
pub(crate) struct FaultyStore {
    objects: Arc<InMemory>,
    faults: Arc<Mutex<Faults>>,
}

impl FaultyStore {
    /// Replaces the rule. The verb `reply` is the response to a `put` that has had its effect.
    pub(crate) fn fail_if(&self, rule: impl FnMut(&str) -> bool + Send + 'static) {
        self.faults.lock().unwrap().rule = Some(Box::new(rule));
    }

    /// Fails the request with this verb that follows `skipped` others.
    pub(crate) fn fail_once(&self, verb: &'static str, skipped: usize) {
        let mut seen = 0..;
        self.fail_if(move |request| request.starts_with(verb) && seen.next() == Some(skipped));
    }

    /// Returns how many requests had this verb, and forgets all requests.
    pub(crate) fn take_count(&self, verb: &str) -> usize {
        let requests = std::mem::take(&mut self.faults.lock().unwrap().requests);
        requests.iter().filter(|request| request.starts_with(verb)).count()
    }

    /// Returns the sorted paths that contain `part`.
    pub(crate) fn paths(&self, part: &str) -> Vec<String> {
        let found: Vec<_> = ready(self.objects.list(None).try_collect());
        found.iter().map(|it| it.location.to_string()).filter(|it| it.contains(part)).collect()
    }

    pub(crate) fn read(&self, path: &str) -> Vec<u8> {
        ready(ready(self.objects.get(&path.into())).bytes()).into()
    }

    pub(crate) fn write(&self, path: &str, bytes: Vec<u8>) {
        ready(self.objects.put(&path.into(), bytes.into()));
    }

    pub(crate) fn remove(&self, path: &str) {
        ready(self.objects.delete(&path.into()));
    }

    pub(crate) fn flip_a_bit(&self, path: &str) {
        let mut bytes = self.read(path);
        *bytes.iter_mut().nth_back(9).unwrap() ^= 1;
        self.write(path, bytes);
    }

    fn admit(&self, verb: &str, path: &Path) -> Result<()> {
        let (mut faults, request) = (self.faults.lock().unwrap(), format!("{verb} {path}"));
        let fails = faults.rule.as_mut().is_some_and(|rule| rule(&request));
        faults.requests.push(request);
        if fails {
            return Err(object_store::Error::Generic { store: "test", source: "injected".into() });
        }
        Ok(())
    }
}

fn ready<T>(request: impl Future<Output = Result<T>>) -> T {
    request.now_or_never().expect("the store in memory never waits").unwrap()
}

impl fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FaultyStore")
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, path: &Path, data: PutPayload, how: PutOptions) -> Result<PutResult> {
        self.admit("put", path)?;
        let result = self.objects.put_opts(path, data, how).await;
        self.admit("reply", path).and(result)
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        how: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let upload = self.objects.put_multipart_opts(path, how).await?;
        Ok(Box::new(FaultyUpload { upload, store: self.clone(), path: path.clone() }))
    }

    async fn get_opts(&self, path: &Path, how: GetOptions) -> Result<GetResult> {
        self.admit("get", path)?;
        self.objects.get_opts(path, how).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let admit =
            move |path: Result<Path>| path.and_then(|it| store.admit("delete", &it).map(|()| it));
        self.objects.delete_stream(paths.map(admit).boxed())
    }

    fn list(&self, _: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        panic!("a recursive listing has no bound");
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.admit("list", &prefix.cloned().unwrap_or_default())?;
        let mut found = self.objects.list_with_delimiter(prefix).await?;
        assert!(found.objects.len() <= 1_000, "a folder has more than one page");
        found.objects.reverse();
        found.common_prefixes.reverse();
        Ok(found)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, how: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, how).await
    }
}

#[derive(Debug)]
struct FaultyUpload {
    upload: Box<dyn MultipartUpload>,
    store: FaultyStore,
    path: Path,
}

#[async_trait]
impl MultipartUpload for FaultyUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        match self.store.admit("part", &self.path) {
            Ok(()) => self.upload.put_part(data),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.store.admit("complete", &self.path)?;
        self.upload.complete().await
    }

    async fn abort(&mut self) -> Result<()> {
        self.store.admit("abort", &self.path)?;
        self.upload.abort().await
    }
}
