//! Lists, reads and writes files, wherever they are.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::random_id;
use alluvium_core::foreign::{ForeignCatalog, Wrapper};
use alluvium_core::time::Time;
use alluvium_formats::files::Source;
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::http::HttpBuilder;
use object_store::path::Path;
use object_store::{
    GetOptions, GetResult, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, RetryConfig,
    WriteMultipart, coalesce_ranges,
};

use super::web::WebClient;
use super::{ImportDir, Location};
use crate::error::{causes, root_cause};
use crate::{ConnectorError, Connectors, Result, Settings, blocking};

/// The most files that a glob or directory may have.
const FILES_MAX: usize = 1_000_000;

/// Two ranges with a smaller gap between them are fetched by one request.
const GAP_BYTES_MAX: u64 = 16 << 10;

/// The size of the parts of an upload.
const PART_BYTES: u64 = 16 << 20;

/// A version of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileEntry {
    /// The path in its store.
    pub path: String,
    /// The size in bytes, or 0 if a web server does not tell it.
    pub size: u64,
    /// A text that changes with the content.
    pub version: String,
    /// A time, by the store's clock, at which this version had been written.
    pub written_by: Time,
    /// The entity tag, with which a read makes sure that it gets this version.
    pub(super) tag: Option<String>,
}

/// The treatment of a file that has the name of a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// It is replaced.
    Replace,
    /// It stays, and the write fails. The new file is held in memory while it is uploaded.
    Keep,
}

/// The files at one location. It is cheap to clone.
#[derive(Clone)]
pub struct Store {
    pub(super) connectors: Arc<Connectors>,
    pub(super) location: Location,
    backend: Backend,
}

#[derive(Clone)]
enum Backend {
    Local(ImportDir),
    Remote(Arc<dyn ObjectStore>),
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Store({self})")
    }
}

impl std::fmt::Display for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.location.fmt(f)
    }
}

impl Connectors {
    /// Parses a URL. A local path becomes relative to the import directory.
    pub fn locate(&self, url: &str) -> Result<Location> {
        let location = Location::parse(url)?;
        match location.wrapper {
            Wrapper::File => Location::parse(&self.import_dir()?.relative(&location.to_string())?),
            _ => Ok(location),
        }
    }

    /// Returns the settings of a server if one is named. It must cover the location.
    pub(crate) fn settings_at(
        &self,
        catalog: &ForeignCatalog,
        server: Option<&str>,
        location: &Location,
    ) -> Result<Option<Settings>> {
        let settings = server.map(|name| self.settings(catalog, name)).transpose()?;
        if let Some(settings) = &settings
            && self.locate(settings.required("url")?)?.covers(location).is_none()
        {
            // The path of a web address may be a token.
            let is_web = location.wrapper == Wrapper::Http;
            let shown = if is_web { format!("{}…", location.root) } else { location.to_string() };
            let reason = format!("{shown} is not below the url of server \"{}\"", settings.name);
            return Err(ConnectorError::Denied(reason));
        }
        Ok(settings)
    }

    /// Opens a location, with the credentials of a server if one is named. Nothing is read yet.
    pub fn store(
        self: &Arc<Self>,
        catalog: &ForeignCatalog,
        server: Option<&str>,
        url: &str,
    ) -> Result<Store> {
        let location = self.locate(url)?;
        let settings = self.settings_at(catalog, server, &location)?;
        let backend = match (location.wrapper, &settings) {
            (Wrapper::File, _) => Ok(Backend::Local(self.import_dir()?.clone())),
            (Wrapper::Http, _) => self.web(&location),
            (Wrapper::S3, Some(settings)) => self.s3(&location, settings),
            (Wrapper::Azure, Some(settings)) => self.azure(&location, settings),
            (wrapper, _) => {
                return Err(ConnectorError::NotFound(format!(
                    "there is no server for {location}; run CREATE SERVER name FOREIGN DATA \
                     WRAPPER {} OPTIONS (url '{}', …)",
                    wrapper.name(),
                    location.root
                )));
            }
        };
        let backend =
            backend.map_err(|error| ConnectorError::Invalid(format!("{location}: {error}")))?;
        Ok(Store { connectors: Arc::clone(self), location, backend })
    }

    fn web(&self, location: &Location) -> object_store::Result<Backend> {
        let query = location.query.as_ref().map(|it| format!("?{it}")).unwrap_or_default();
        let builder = HttpBuilder::new().with_url(format!("{}{query}", location.root));
        let builder = builder.with_http_connector(WebClient(self.http.following_redirects()));
        Ok(Backend::Remote(Arc::new(builder.with_retry(retries()).build()?)))
    }

    /// Without a key, requests are anonymous: SQL must not borrow the machine's identity.
    fn s3(&self, location: &Location, settings: &Settings) -> object_store::Result<Backend> {
        let mut builder = AmazonS3Builder::new().with_url(&location.root);
        for (option, key) in [
            ("endpoint", AmazonS3ConfigKey::Endpoint),
            ("region", AmazonS3ConfigKey::Region),
            ("access_key_id", AmazonS3ConfigKey::AccessKeyId),
            ("secret_access_key", AmazonS3ConfigKey::SecretAccessKey),
            ("session_token", AmazonS3ConfigKey::Token),
        ] {
            builder = settings
                .get(option)
                .into_iter()
                .fold(builder, |it, value| it.with_config(key, value));
        }
        let builder = builder.with_skip_signature(settings.get("access_key_id").is_none());
        let builder = builder.with_http_connector(self.http.clone()).with_retry(retries());
        Ok(Backend::Remote(Arc::new(builder.build()?)))
    }

    fn azure(&self, location: &Location, settings: &Settings) -> object_store::Result<Backend> {
        let mut builder = MicrosoftAzureBuilder::new().with_url(&location.root);
        for (option, key) in [
            ("endpoint", AzureConfigKey::Endpoint),
            ("account", AzureConfigKey::AccountName),
            ("access_key", AzureConfigKey::AccessKey),
            ("sas_token", AzureConfigKey::SasKey),
        ] {
            builder = settings
                .get(option)
                .into_iter()
                .fold(builder, |it, value| it.with_config(key, value));
        }
        let is_anonymous = settings.get("access_key").or(settings.get("sas_token")).is_none();
        let builder = builder.with_skip_signature(is_anonymous);
        let builder = builder.with_http_connector(self.http.clone()).with_retry(retries());
        Ok(Backend::Remote(Arc::new(builder.build()?)))
    }

    pub(super) fn temp_file(&self) -> Result<File> {
        let created = std::fs::create_dir_all(&self.temp_dir)
            .and_then(|()| tempfile::tempfile_in(&self.temp_dir));
        created.map_err(temp_failed)
    }
}

impl Store {
    /// Returns the path of the location, or of the file `name` in it.
    #[must_use]
    pub fn path(&self, name: Option<&str>) -> String {
        let parts = [self.location.path.as_str()].into_iter().chain(name);
        parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
    }

    /// Returns the URL of a path, as messages show it.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        format!("{}{path}", self.location.root)
    }

    /// Returns the file at the location, or else those that it matches or contains, by path.
    pub async fn list(&self) -> Result<Vec<FileEntry>> {
        let Location { path, wrapper, .. } = &self.location;
        let base = self.location.glob_base();
        // A name with brackets is more often a file's than a glob.
        if !path.is_empty() && !path.contains('*') || *wrapper == Wrapper::Http {
            match self.entry(path).await {
                Err(ConnectorError::NotFound(_)) if *wrapper != Wrapper::Http => {}
                // Some stores have an empty object for each directory.
                Ok(entry) if entry.size == 0 && matches!(wrapper, Wrapper::S3 | Wrapper::Azure) => {
                }
                entry => return Ok(vec![entry?]),
            }
        }
        let (base, matches) = (base.unwrap_or(path).to_owned(), self.location.matcher()?);
        let mut files = match self.backend.clone() {
            Backend::Local(dir) => blocking(move || list_local(&dir, &base, matches)).await?,
            Backend::Remote(store) => {
                let (mut files, mut objects) = (Vec::new(), store.list(Some(&key(&base)?)));
                while let Some(object) =
                    objects.try_next().await.map_err(|it| self.failed(path, &it))?
                {
                    if object.size != 0 && matches(object.location.as_ref()) {
                        add(&mut files, entry_of(object))?;
                    }
                }
                files
            }
        };
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(files)
    }

    /// Returns the present version of a file.
    pub async fn entry(&self, path: &str) -> Result<FileEntry> {
        match (self.backend.clone(), path.to_owned()) {
            (Backend::Local(dir), path) => blocking(move || dir.entry(&path)).await,
            (Backend::Remote(store), path) => {
                store.head(&key(&path)?).await.map(entry_of).map_err(|it| self.failed(&path, &it))
            }
        }
    }

    /// Reads ranges of a file. Local reads block, like those of segments.
    pub async fn ranges(&self, entry: &FileEntry, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        if ranges.iter().any(|range| range.end < range.start || entry.size < range.end) {
            return Err(ConnectorError::Invalid(format!("{} is damaged", self.url(&entry.path))));
        }
        match &self.backend {
            Backend::Local(dir) => {
                let file = dir.unchanged(entry)?;
                let read = |range: &Range<u64>| {
                    let mut bytes = vec![0; (range.end - range.start) as usize];
                    file.read_exact_at(&mut bytes, range.start).map(|()| Bytes::from(bytes))
                };
                let all: std::io::Result<_> = ranges.iter().map(read).collect();
                all.map_err(|error| ConnectorError::of_io(&entry.path, error))
            }
            Backend::Remote(store) => {
                let fetch = |range| async move {
                    let bytes = self.get(store, entry, Some(range)).await?.bytes().await;
                    bytes.map_err(|error| self.failed(&entry.path, &error))
                };
                coalesce_ranges(ranges, fetch, GAP_BYTES_MAX).await
            }
        }
    }

    /// Opens a whole file for the readers of ingest. A remote one is downloaded first.
    pub async fn fetch(&self, entry: &FileEntry) -> Result<Source> {
        let (name, bytes_max) = (self.url(&entry.path), self.connectors.temp_bytes_max);
        let store = match &self.backend {
            Backend::Local(dir) => {
                return Ok(Source::Open { name, file: dir.unchanged(entry)?.into() });
            }
            Backend::Remote(store) => store,
        };
        let too_large = || {
            ConnectorError::Invalid(format!(
                "{name} is larger than spill_bytes, which limits downloads; split it or raise that"
            ))
        };
        let mut left = Some(bytes_max).filter(|it| entry.size <= *it).ok_or_else(too_large)?;
        let mut file = self.connectors.temp_file()?;
        let mut body = self.get(store, entry, None).await?.into_stream();
        while let Some(bytes) = body.try_next().await.map_err(|it| self.failed(&entry.path, &it))? {
            left = left.checked_sub(bytes.len() as u64).ok_or_else(too_large)?;
            file.write_all(&bytes).map_err(temp_failed)?;
        }
        Ok(Source::Open { name, file: file.into() })
    }

    pub(super) async fn put(&self, path: &str, mut file: File, existing: Existing) -> Result<()> {
        let size = file.stream_position().and_then(|size| file.rewind().map(|()| size));
        let size = size.map_err(temp_failed)?;
        let store = match (self.backend.clone(), path.to_owned()) {
            (Backend::Local(dir), path) => {
                return blocking(move || dir.put(&path, file, existing)).await;
            }
            (Backend::Remote(store), _) => store,
        };
        let next = |count: u64| {
            let mut bytes = Vec::new();
            (&file)
                .take(count)
                .read_to_end(&mut bytes)
                .map(|_| Bytes::from(bytes))
                .map_err(temp_failed)
        };
        let (key, failed) = (key(path)?, |error| self.failed(path, &error));
        if existing == Existing::Keep || size <= PART_BYTES {
            let mode =
                if existing == Existing::Keep { PutMode::Create } else { PutMode::Overwrite };
            return store
                .put_opts(&key, next(size)?.into(), mode.into())
                .await
                .map(drop)
                .map_err(failed);
        }
        let upload = store.put_multipart(&key).await.map_err(failed)?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES as usize);
        for _ in 0..size.div_ceil(PART_BYTES) {
            if let Err(error) = upload.wait_for_capacity(2).await {
                // The first error says more than a failure to clean up would.
                let _ = upload.abort().await;
                return Err(failed(error));
            }
            upload.put(next(PART_BYTES)?);
        }
        upload.finish().await.map(drop).map_err(failed)
    }

    async fn get(
        &self,
        store: &Arc<dyn ObjectStore>,
        entry: &FileEntry,
        range: Option<Range<u64>>,
    ) -> Result<GetResult> {
        let (range, if_match) = (range.map(Into::into), entry.tag.clone());
        let options = GetOptions { range, if_match, ..GetOptions::default() };
        store
            .get_opts(&key(&entry.path)?, options)
            .await
            .map_err(|it| self.failed(&entry.path, &it))
    }

    /// Converts an error. Its own text has the request's URL, which may hold a token.
    fn failed(&self, path: &str, error: &object_store::Error) -> ConnectorError {
        use object_store::Error::{
            AlreadyExists, NotFound, NotSupported, PermissionDenied, Precondition, Unauthenticated,
        };
        let url = self.url(path);
        if let Some(own) = causes(error).find_map(|it| it.downcast_ref::<ConnectorError>()) {
            return own.clone();
        }
        let cause = root_cause(error);
        match error {
            NotFound { .. } => ConnectorError::NotFound(format!("{url} does not exist")),
            AlreadyExists { .. } => ConnectorError::Exists(format!("{url} exists already")),
            Precondition { .. } => changed(&url),
            NotSupported { .. } => ConnectorError::Invalid(format!("{url}: {cause}")),
            PermissionDenied { .. } | Unauthenticated { .. } => ConnectorError::Denied(format!(
                "the store denies access to {url}; check the server's credentials"
            )),
            _ => ConnectorError::Unavailable(format!("{url}: {cause}")),
        }
    }
}

fn list_local(
    dir: &ImportDir,
    base: &str,
    matches: impl Fn(&str) -> bool,
) -> Result<Vec<FileEntry>> {
    let mut files = Vec::new();
    dir.walk(base, &mut |path| match matches(path).then(|| dir.entry(path)) {
        None | Some(Err(ConnectorError::NotFound(_)) | Ok(FileEntry { size: 0, .. })) => Ok(()),
        Some(entry) => add(&mut files, entry?),
    })?;
    Ok(files)
}

fn add(files: &mut Vec<FileEntry>, entry: FileEntry) -> Result<()> {
    if files.len() == FILES_MAX {
        let reason = format!("more than {FILES_MAX} files match; name a directory with fewer");
        return Err(ConnectorError::Invalid(reason));
    }
    files.push(entry);
    Ok(())
}

fn entry_of(object: ObjectMeta) -> FileEntry {
    let ObjectMeta { location, size, e_tag, last_modified, .. } = object;
    let version = match &e_tag {
        Some(tag) => tag.trim_matches('"').to_owned(),
        // Nothing tells whether such a file has changed.
        None if size == 0 && last_modified.timestamp() == 0 => format!("{:x}", random_id()),
        None => format!("{size}-{}", last_modified.timestamp()),
    };
    // Stores cut off the fraction of a second.
    let written_by = Time(last_modified.timestamp_micros()).after(Duration::from_secs(1));
    // A weak tag never satisfies `If-Match`.
    FileEntry {
        path: location.into(),
        size,
        version,
        written_by,
        tag: e_tag.filter(|it| !it.starts_with("W/")),
    }
}

fn key(path: &str) -> Result<Path> {
    Path::parse(path).map_err(|error| ConnectorError::Invalid(error.to_string()))
}

fn retries() -> RetryConfig {
    RetryConfig { max_retries: 3, retry_timeout: Duration::from_secs(20), ..RetryConfig::default() }
}

pub(super) fn changed(name: &str) -> ConnectorError {
    ConnectorError::Unavailable(format!("{name} changed while it was read; try again"))
}

pub(super) fn temp_failed(error: std::io::Error) -> ConnectorError {
    ConnectorError::Unavailable(format!("cannot use a temporary file: {error}"))
}
