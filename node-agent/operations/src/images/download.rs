//! Images from a URL or from the catalogue: downloaded by the node, verified, and cached in the pool.

use std::fs::File;
use std::io::Read as _;

use proto::{Reason, parse_image, v1};
use ring::digest::Context;
use vmm_core::virtio::open_undelegated;

use super::catalogue::{Catalogue, Published};
use super::checksum::Checksum;
use super::url::Url;
use super::{Destination, NoFiles, Progress, Staged, Wanted, curl, image_name, io_failure};
use crate::failure::Failure;
use crate::storage::{ISO_KIND, ImageInfo, ImageKind, StorageError, cached_name};

/// Largest checksum file or index, in bytes.
const LIST_MAX: usize = 1 << 20;
/// Largest download, in bytes.
const DOWNLOAD_MAX: u64 = 4 << 40;

/// A file on a server.
#[derive(Debug)]
pub(crate) struct Download {
    url: Url,
    /// The name in the catalogue, else that of the file.
    name: String,
    pub(crate) checksum: Option<Checksum>,
}

/// Imports `header.url`. With `header.cache`, a checksum and no name, the image is named after the
/// checksum, and is not downloaded if the pool has it. Blocks.
pub fn import(
    destination: &Destination,
    header: &v1::ImageImportHeader,
    wanted: &Wanted,
    progress: &Progress,
) -> Result<ImageInfo, Failure> {
    let download = Download::resolve(destination, &header.url, &header.sha256, progress)?;
    if header.cache && wanted.name.is_empty() && download.checksum.is_some() {
        return download.cached(destination, wanted, progress);
    }
    let mut wanted = wanted.clone();
    if wanted.name.is_empty() && !header.url.contains("://") {
        wanted.name = download.image_name(&wanted);
    }
    if wanted.replace.is_none() && stored(destination, &wanted.name)?.is_some() {
        let image = format!("{}/{}", destination.pool.name(), wanted.name);
        return Err(StorageError::Exists(image).into());
    }
    download.store(destination, &wanted, progress)
}

fn requested(request: &v1::DownloadImageRequest) -> Result<(Download, Wanted), Failure> {
    let v1::DownloadImageRequest { pool, name, url, kind, checksum: digits } = request;
    parse_image(&format!("{pool}/{name}")).map_err(StorageError::from)?;
    let (url, checksum) = (Url::parse(url)?, Checksum::parse(digits));
    if checksum.is_none() && !digits.is_empty() {
        let cause = "a checksum is a SHA-256 or a SHA-512, with 64 or 128 hexadecimal digits";
        return Err(Failure::new(Reason::InvalidArgument, cause));
    }
    let wanted = Wanted { name: name.clone(), ..Wanted::of_kind(kind)? };
    Ok((Download { name: url.file_name(), url, checksum }, wanted))
}

/// Refuses an invalid request for [`fetch`].
pub fn check(request: &v1::DownloadImageRequest) -> Result<(), Failure> {
    requested(request).map(drop)
}

/// Stores a download, unless the pool has an image with its name and its checksum. Blocks.
pub fn fetch(
    destination: &Destination,
    request: &v1::DownloadImageRequest,
    progress: &Progress,
) -> Result<ImageInfo, Failure> {
    let (download, wanted) = requested(request)?;
    let Some(image) = stored(destination, &wanted.name)? else {
        return download.store(destination, &wanted, progress);
    };
    if let Some(expected) = &download.checksum
        && (image.unchanged || image.kind == ISO_KIND)
        && has_checksum(destination, &image, expected, progress)?
    {
        return Ok(image);
    }
    // The bpg provider looks for these words.
    let cause = format!("refusing to override existing file `{}/{}`", request.pool, image.name);
    Err(Failure::new(Reason::ImageExists, cause).with_remedy("delete it, or choose another name"))
}

fn has_checksum(
    destination: &Destination,
    image: &ImageInfo,
    expected: &Checksum,
    progress: &Progress,
) -> Result<bool, Failure> {
    let path = destination.pool.existing(&image.name)?;
    let mut file = open_undelegated(File::options().read(true), &path).map_err(io_failure)?;
    let (mut digest, mut buffer) = (Context::new(expected.algorithm()), vec![0_u8; 1 << 20]);
    let mut done = 0;
    loop {
        progress.report("verifying", &image.name, done, Some(image.size_bytes))?;
        let count = file.read(&mut buffer).map_err(io_failure)?;
        if count == 0 {
            return Ok(Checksum::of(digest) == *expected);
        }
        digest.update(&buffer[..count]);
        done += count as u64;
    }
}

/// Begins a download and ends it at its first bytes, because some servers refuse `HEAD`. Blocks.
pub fn inspect(url: &str) -> Result<v1::UrlInfo, Failure> {
    let url = Url::parse(url)?;
    let mut announced = None;
    // A download with a checksum follows the same redirects.
    let fetched = curl::fetch(&url, true, &Progress::none(), &mut |_, _, total| {
        announced = Some(total);
        Err(Failure::new(Reason::Cancelled, "only the headers are needed"))
    });
    let size_bytes = match announced {
        Some(total) => total,
        None => Some(fetched?),
    };
    Ok(v1::UrlInfo { file_name: url.file_name(), size_bytes })
}

/// The image of this name, if the pool has it.
pub fn stored(destination: &Destination, name: &str) -> Result<Option<ImageInfo>, Failure> {
    Ok(destination.pool.images_where(|found| found == name)?.pop())
}

/// The value of `--sha256`, which may be empty.
pub(crate) fn given_checksum(sha256: &str) -> Result<Option<Checksum>, Failure> {
    let checksum = Checksum::parse(sha256.trim()).filter(|it| it.as_str().len() == 64);
    if checksum.is_none() && !sha256.is_empty() {
        return Err(Failure::new(Reason::InvalidArgument, "a SHA-256 has 64 hexadecimal digits"));
    }
    Ok(checksum)
}

impl Download {
    /// `source` is a URL or a name in the catalogue. `sha256` replaces the published checksum. Blocks.
    pub(crate) fn resolve(
        destination: &Destination,
        source: &str,
        sha256: &str,
        progress: &Progress,
    ) -> Result<Self, Failure> {
        Self::resolve_in(std::convert::identity, destination, source, sha256, progress)
    }

    /// As [`Self::resolve`], with the names in one `section` of the catalogue.
    pub(crate) fn resolve_in(
        section: fn(Catalogue) -> Catalogue,
        destination: &Destination,
        source: &str,
        sha256: &str,
        progress: &Progress,
    ) -> Result<Self, Failure> {
        let given = given_checksum(sha256)?;
        if source.contains("://") {
            let url = Url::parse(source)?;
            return Ok(Self { name: url.file_name(), url, checksum: given });
        }
        let catalogue = Catalogue::read(&destination.cluster_store);
        let catalogue = section(tokio::runtime::Handle::current().block_on(catalogue)?);
        let build = newest_build(&catalogue, source, progress)?;
        let (url, published) = catalogue.find_build(source, &build)?;
        let checksum = match (given, published) {
            (Some(checksum), _) | (None, Published::Fixed(checksum)) => checksum,
            (None, Published::InFile(list)) => {
                published_checksum(&list, &url.file_name(), progress)?
            }
        };
        Ok(Self { url, name: source.to_owned(), checksum: Some(checksum) })
    }

    /// Has no password or query in it.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Downloads the file into a scratch file, and verifies it.
    pub(crate) fn stage(
        &self,
        destination: &Destination,
        progress: &Progress,
    ) -> Result<Staged, Failure> {
        let job = destination.job(progress, false);
        let mut staged = job.stage()?;
        let mut digest = self.checksum.as_ref().map(|it| Context::new(it.algorithm()));
        let verified = digest.is_some();
        let length = curl::fetch(&self.url, verified, progress, &mut |data, offset, total| {
            let done = offset + data.len() as u64;
            if total.unwrap_or(0).max(done) > DOWNLOAD_MAX {
                let cause = format!("{} is larger than the limit of 4 TiB", self.url);
                return Err(Failure::new(Reason::DownloadFailed, cause));
            }
            if offset == 0 && job.volume.is_some() {
                staged = job.stage_file(total)?;
            }
            staged.write_at(data, offset).map_err(io_failure)?;
            if let Some(digest) = &mut digest {
                digest.update(data);
            }
            progress.report("downloading", &self.name, done, total)
        })?;
        staged.set_len(length).map_err(io_failure)?;
        if let (Some(expected), Some(found)) = (&self.checksum, digest.map(Checksum::of))
            && *expected != found
        {
            let cause = format!(
                "the download of {} has the wrong checksum: {found} instead of {expected}",
                self.url
            );
            let remedy = "the file is damaged, or was replaced on the server: check the checksum, and try again";
            return Err(Failure::new(Reason::DownloadFailed, cause).with_remedy_after("; ", remedy));
        }
        Ok(staged)
    }

    /// Downloads, unpacks and converts the file, and stores it as an image.
    pub(crate) fn store(
        &self,
        destination: &Destination,
        wanted: &Wanted,
        progress: &Progress,
    ) -> Result<ImageInfo, Failure> {
        let staged = self.stage(destination, progress)?;
        let wanted = Wanted { sha256: String::new(), ..wanted.clone() };
        destination.store_staged(staged, &self.url.file_name(), &wanted, &mut NoFiles, progress)
    }

    /// The image that is named after the checksum. Downloads it if the pool lacks it.
    pub(crate) fn cached(
        &self,
        destination: &Destination,
        wanted: &Wanted,
        progress: &Progress,
    ) -> Result<ImageInfo, Failure> {
        let checksum = self.checksum.as_ref().ok_or_else(|| Failure::internal("no checksum"))?;
        let name = cached_name(checksum.as_str(), &self.image_name(wanted));
        if let Some(image) = stored(destination, &name)? {
            return Ok(image);
        }
        let wanted = Wanted { name, ..wanted.clone() };
        match self.store(destination, &wanted, progress) {
            // Another request has downloaded the same file meanwhile.
            Err(failure) if failure.reason() == Reason::ImageExists => {
                stored(destination, &wanted.name)?.ok_or(failure)
            }
            outcome => outcome,
        }
    }

    fn image_name(&self, wanted: &Wanted) -> String {
        let file = self.url.file_name();
        let extension = if file.ends_with(".iso") { "iso" } else { "qcow2" };
        let name = if self.name == file { file } else { format!("{}.{extension}", self.name) };
        image_name(&name, wanted.kind.unwrap_or(ImageKind::Disk))
    }
}

/// Empty for an entry without an index.
fn newest_build(catalogue: &Catalogue, name: &str, progress: &Progress) -> Result<String, Failure> {
    let Some(index) = catalogue.index(name)? else { return Ok(String::new()) };
    let text = fetch_list("index", &index, progress)?;
    let build = catalogue.newest_build(name, &text).map(str::to_owned);
    build.ok_or_else(|| unusable("index", &index, &format!("has no build of `{name}`")))
}

fn published_checksum(list: &Url, file: &str, progress: &Progress) -> Result<Checksum, Failure> {
    let what = "checksum file";
    Checksum::find(&fetch_list(what, list, progress)?, file)
        .ok_or_else(|| unusable(what, list, &format!("has no SHA-256 or SHA-512 of {file}")))
}

fn fetch_list(what: &str, list: &Url, progress: &Progress) -> Result<String, Failure> {
    let mut text = Vec::new();
    curl::fetch(list, false, progress, &mut |data, _, _| {
        text.extend_from_slice(data);
        if text.len() > LIST_MAX {
            Err(unusable(what, list, "is larger than the limit of 1 MiB"))
        } else {
            Ok(())
        }
    })?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn unusable(what: &str, list: &Url, why: &str) -> Failure {
    Failure::new(Reason::DownloadFailed, format!("the {what} {list} {why}"))
        .with_remedy_after("; ", "correct the image's entry or its mirror in catalogue.toml")
}
